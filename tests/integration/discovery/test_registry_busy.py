"""Providers that are slow to greet, clients with many threads, and evictions while the store is down."""

import secrets
import socket
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from unittest.mock import Mock

import pytest

from discovery import Registry, RingServer
from discovery.errors import ConnectionLost
from discovery.registry.client import recheck
from discovery.remote import Address, Client, Server, address_of, within
from discovery.remote.client import Call
from discovery.remote.framing import MessageSocket
from discovery.remote.protocol import Kind
from election.stores.memory import MemoryRegister
from tests.support.tls import certificates as certificates
from tests.support.tls import tls
from tests.support.waiting import DEADLINE, STEADY_TTL, until

LOOPBACK = "127.0.0.1"
URL = "distributed://shop/Name"


@pytest.fixture
def stack():
    with ExitStack() as stack:
        yield stack


@pytest.fixture
def registry(stack):
    """Return a function that starts a registry. By default, they all share one store."""
    store = MemoryRegister()

    def start(**options):
        return stack.enter_context(Registry("shop", interfaces=[LOOPBACK], **{"store": store} | options))

    return start


def hurry(client):
    """Give a client a short connect timeout, and freeze its pool's clock so that every answer stays recent."""
    client._pool._connect_timeout = 0.2
    now = client._pool._clock()
    client._pool._clock = lambda: now


def hold(stack, monkeypatch, owner, name, when=lambda *args: True):
    """Make calls of a method wait until the returned event is set."""
    gate = threading.Event()
    stack.callback(gate.set)
    method = getattr(owner, name)

    def held(*args):
        if when(*args):
            gate.wait(DEADLINE)
        return method(*args)

    monkeypatch.setattr(owner, name, held)
    return gate


def proxies_by_name(client, count):
    """Return a proxy for each provider. Each has answered once, but has no idle connection."""
    until(lambda: len(client.providers()) == count)
    client._client._pool._connect_timeout = DEADLINE
    proxies = [client.lookup(URL) for _ in range(count)]
    by_name = {proxy(): proxy for proxy in proxies}
    client._client.close()
    return by_name


@pytest.mark.parametrize("step", ["TLS", Kind.GREETING, Kind.RESULT], ids=["TLS", "greeting", "key proof"])
def test_each_step_of_connecting_resumes_after_a_timeout(stack, monkeypatch, certificates, step):
    key = secrets.token_hex(20)
    server = stack.enter_context(Server(LOOPBACK, tls=tls(certificates, "server", None), shared_key=key))
    client = stack.enter_context(Client(tls=tls(certificates, None, "ours"), shared_key=key))
    address = Address.parse(server.serve(lambda: "served"))
    hurry(client)
    client._pool.release(address, Mock())  # counts as an answer
    client.forget(address)
    if step == "TLS":
        gate = hold(stack, monkeypatch, MessageSocket, "accept_tls")
    else:
        gate = hold(stack, monkeypatch, MessageSocket, "send", lambda _, kind, *rest: kind is step)
    assert Call(client, address, "__call__", _fail_over=gate.set).result() == "served"
    assert gate.is_set()


def test_extra_wait_for_a_greeting_shortens_only_that_calls_timeout():
    with Server(LOOPBACK) as server, Client(timeout=100) as client:
        address = Address.parse(server.serve(lambda: 1))
        receive = Mock(wraps=MessageSocket.receive)
        for overtime in (20, 0):
            call = Call(client, address, "__call__")
            call._connection.overtime += overtime
            call._receive = receive
            call.result()
    assert [call.args[1] for call in receive.call_args_list] == [80, 100]


def test_missing_greeting_is_not_blamed_on_the_access_list():
    with socket.create_server((LOOPBACK, 0)) as silent, Client(connect_timeout=0.2) as client:
        proxy = client.proxy(Address("thing", *silent.getsockname()))
        with pytest.raises(ConnectionLost, match="max_calls") as caught:
            proxy()
    assert "access list" not in str(caught.value)
    assert not caught.value.maybe_executed


def test_calls_at_two_slow_providers_evict_only_one_and_wait_for_the_other(stack, monkeypatch, registry):
    threads = stack.enter_context(ThreadPoolExecutor())
    for name in "ab":
        registry().register("Name", lambda name=name: name, shared=True)
    client = registry()
    hurry(client._client)
    proxies = proxies_by_name(client, 2)
    hurry(client._client)
    greetings = hold(stack, monkeypatch, Server, "_serve_client")
    evictions = hold(stack, monkeypatch, client._finder, "lost")
    decisions = []
    leave = client._finder._leave

    def record_decision(*args):
        decision = leave(*args)
        decisions.append(decision)
        return decision

    monkeypatch.setattr(client._finder, "_leave", record_decision)
    calls = [threads.submit(proxy) for proxy in proxies.values()]
    until(lambda: len(decisions) >= 2)
    evictions.set()
    greetings.set()
    assert len({call.result(DEADLINE) for call in calls}) == 1
    assert decisions.count(True) == 1


def test_evicted_providers_are_probed_only_when_a_slow_one_is_the_last(monkeypatch, registry):
    for name in "abc":
        registry().register("Name", lambda name=name: name, name, shared=True)
    client = registry(heartbeat=DEADLINE)  # so that no eviction ends by itself
    proxies = proxies_by_name(client, 3)
    a, b, c = (address_of(proxies[name]) for name in "abc")
    finder = client._finder
    wanted = proxies["a"]._wanted
    probes = Mock(wraps=finder.rechecker._start_probe)
    monkeypatch.setattr(finder.rechecker, "_start_probe", probes)
    finder.lost(a)
    assert finder._leave(b, wanted, tried=set())
    probes.assert_not_called()
    finder.lost(b)
    assert not finder._leave(c, wanted, tried={b})
    until(lambda: len(client.providers()) == 3)


@pytest.mark.parametrize("names", ["a", "ab"])
@pytest.mark.parametrize("impatient", ["call", "probe"])
def test_short_timeout_evicts_an_answering_provider_unless_it_is_the_last(
    stack, monkeypatch, registry, names, impatient
):
    for name in names:
        registry().register("Name", lambda name=name: name, name, shared=True)
    client = registry()
    proxy = proxies_by_name(client, len(names))["a"]
    hold(stack, monkeypatch, Server, "_serve_client")
    monkeypatch.setattr(client._client._pool, "silence", lambda server: 0.0)
    if impatient == "call":
        with pytest.raises(ConnectionLost, match="max_calls"):
            within(proxy, 0.1)()
    else:
        client._finder.probe_timeout = 0.1
        client._finder._abort_if_unresponsive(address_of(proxy)[1:])
    assert [service.description for service in client.services()] == [names[-1]]


def test_failover_skips_tried_providers_that_are_announced_again(registry):
    for name in "abc":
        registry().register("Name", lambda name=name: name, shared=True)
    client = registry()
    proxies = proxies_by_name(client, 3)
    a, b, c = (address_of(proxies[name]) for name in "abc")
    assert {client._finder._next_provider(proxies["a"], {a, b}) for _ in range(3)} == {c}
    assert client._finder._next_provider(proxies["a"], {a, b, c}) is None


@pytest.mark.parametrize(
    ("options", "kept"), [({}, 8), ({"max_idle_connections": 0}, 0), ({"max_idle_connections": 66}, 66)]
)
def test_idle_connections_after_a_burst(registry, options, kept):
    burst = kept + 2
    together = threading.Barrier(burst)
    provider = registry()
    provider.register("Name", lambda: together.wait(DEADLINE), shared=True)
    client = registry(**options)
    client._client._pool._connect_timeout = DEADLINE
    proxy = client.lookup(URL, timeout=DEADLINE)
    with ThreadPoolExecutor(burst) as threads:
        list(threads.map(lambda _: proxy(), range(burst)))
    assert client._client._pool._size == kept
    until(lambda: len(provider._server._connections) == kept)


@pytest.mark.parametrize("value", [-1, 2.5, None, "8"])
def test_bad_number_of_idle_connections_is_rejected(value):
    with pytest.raises(ValueError, match="max_idle_connections"):
        Registry(max_idle_connections=value)


@pytest.mark.parametrize("transport", ["store", "ring"])
def test_only_a_provider_that_answers_returns_during_an_outage(stack, monkeypatch, request, registry, transport):
    if transport == "store":
        memcached = request.getfixturevalue("own_memcached")
        options = {"store": memcached.url}
        stop = memcached.stop
    else:
        ring = stack.enter_context(RingServer(port=0, host=LOOPBACK, announce=False))
        options = {"store": None, "ring": f"{LOOPBACK}:{ring.port}"}
        stop = ring.close
    providers = {name: registry(**options, heartbeat=STEADY_TTL) for name in ("alive", "dead", "withdrawn")}
    for name, provider in providers.items():
        provider.register("Name", lambda name=name: name, name, shared=True)
    client = registry(**options, heartbeat=0.1)
    proxies = proxies_by_name(client, 3)
    stop()
    until(lambda: client._transport.is_down)
    providers["dead"]._server.close()
    providers["withdrawn"].unregister("Name")
    probe = Mock(wraps=recheck.is_alive)
    monkeypatch.setattr(recheck, "is_alive", probe)

    client._finder.lost(address_of(proxies["dead"]))
    assert proxies["withdrawn"]() == "alive"
    client._finder.lost(address_of(proxies["alive"]))
    until(client.services)
    until(lambda: sum(call.args[1].service.description == "dead" for call in probe.call_args_list) >= 2)
    assert [service.description for service in client.services()] == ["alive"]
