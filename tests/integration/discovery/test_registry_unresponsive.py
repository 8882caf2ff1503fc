"""Paused providers: pending calls are aborted or time out instead of hanging."""

import asyncio
import json
import secrets
import signal
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from typing import Any

import pytest

from discovery import Registry, RingServer
from discovery.errors import BadTime, CallTimeout, ConnectionLost
from discovery.registry import Service
from discovery.registry.offer import Offer
from discovery.remote import Address, AsyncProxy, Server, address_of, within
from election.stores.memory import MemoryRegister
from tests.support.processes import Process, python, suspend
from tests.support.servers.memcached import Memcached
from tests.support.waiting import DEADLINE, SOON, until

LOOPBACK = ["127.0.0.1"]
BEAT = 0.5
PROVIDER = """
import ctypes, json, sys, threading
from discovery import Registry
class User:
    def hello(self):
        return "hello"
    def nap(self, seconds=None):
        print("napping", flush=True)
        threading.Event().wait(seconds)
        return "slept"
    def hold_the_gil(self, seconds):
        registry.unregister("User")  # as if its heartbeats had fallen behind
        threading.Event().wait(0.2)
        ctypes.PyDLL(None).sleep(seconds)
        return "done"
    def leave(self):
        registry.unregister("User")
registry = Registry(sys.argv[1], interfaces=["127.0.0.1"], heartbeat=float(sys.argv[3]), **json.loads(sys.argv[2]))
print(registry.register("User", User(), shared=True), flush=True)
registry.serve_forever()
"""


@pytest.fixture(params=["multicast", "ring", "store"])
def transport_options(request: pytest.FixtureRequest, memcached: Memcached) -> Iterator[dict[str, Any]]:
    """The `Registry` options that select each transport."""
    if request.param == "ring":
        with RingServer(port=0, host="127.0.0.1", announce=False) as server:
            yield {"ring": f"127.0.0.1:{server.port}"}
    else:
        yield {"store": memcached.url} if request.param == "store" else {}


@pytest.fixture
def provider(transport_options: dict[str, Any]) -> Iterator[Process]:
    with python(PROVIDER, f"app{secrets.token_hex(6)}", json.dumps(transport_options), str(BEAT)) as process:
        yield process
        process.popen.send_signal(signal.SIGCONT)


@pytest.fixture
def registry(transport_options: dict[str, Any]) -> Iterator[Registry]:
    with Registry(interfaces=LOOPBACK, **transport_options, heartbeat=BEAT) as registry:
        yield registry


def is_evicted(registry: Registry, url: str) -> bool:
    """Return whether the URL's app has no known services. Other tests may also register a `User`."""
    return not registry.services((url.split("/")[2], None, None, None))


def test_paused_provider_aborts_a_call_but_not_a_wait_for_a_loan(registry: Registry, provider: Process) -> None:
    url = provider.line("distributed://")
    registry.lookup(url, timeout=DEADLINE)
    following = registry.borrow(url, timeout=DEADLINE)
    with ThreadPoolExecutor() as threads:
        with registry.borrow(url, ttl=600):
            waiting = threads.submit(following.__enter__)
            until(lambda: registry.providers(url, loans=True)[0].waiting == 1)
            suspend(provider.popen)
            until(lambda: is_evicted(registry, url))
            provider.popen.send_signal(signal.SIGCONT)
        waiting.result(DEADLINE)
        following.__exit__(None)
    user = registry.lookup(url, timeout=DEADLINE)
    with ThreadPoolExecutor() as threads:
        napping = threads.submit(user.nap)
        provider.line("napping")
        suspend(provider.popen)
        with pytest.raises(ConnectionLost, match="nap may have been executed") as caught:
            napping.result(DEADLINE)
    assert caught.value.maybe_executed


def test_idle_connection_to_a_paused_provider_is_not_reused(registry: Registry, provider: Process) -> None:
    url = provider.line("distributed://")
    user = registry.lookup(url, timeout=DEADLINE)
    assert user.hello() == "hello"
    suspend(provider.popen)
    until(lambda: is_evicted(registry, url) and not registry._client._pool._idle)
    with pytest.raises(ConnectionLost) as caught:
        user.hello()
    assert not caught.value.maybe_executed


def test_running_call_finishes_after_the_provider_unregisters(registry: Registry, provider: Process) -> None:
    registry._finder.probe_timeout = SOON  # a busy host may delay the probe's response
    url = provider.line("distributed://")
    user = registry.lookup(url, timeout=DEADLINE)
    with ThreadPoolExecutor() as threads:
        napping = threads.submit(user.nap, 1.5)
        provider.line("napping")
        user.leave()
        until(lambda: is_evicted(registry, url))
        assert napping.result(DEADLINE) == "slept"


def test_provider_that_misses_a_probe_is_alive_if_it_answered_recently() -> None:
    with (
        python(PROVIDER, f"app{secrets.token_hex(6)}", "{}", "3") as provider,
        Registry(interfaces=LOOPBACK) as registry,
    ):
        user = registry.lookup(provider.line("distributed://"), timeout=DEADLINE)
        assert user.hold_the_gil(7) == "done"  # a probe is sent every 3 s, and fails after 3 s


def test_call_is_aborted_if_the_provider_pauses_after_unregistering(registry: Registry, provider: Process) -> None:
    url = provider.line("distributed://")
    user = registry.lookup(url, timeout=DEADLINE)
    with ThreadPoolExecutor() as threads:
        napping = threads.submit(user.nap)
        provider.line("napping")
        user.leave()
        until(lambda: is_evicted(registry, url))
        suspend(provider.popen)
        with pytest.raises(ConnectionLost, match="nap may have been executed"):
            napping.result(DEADLINE)


def test_timeout_applies_per_registry_or_per_proxy(transport_options: dict[str, Any], provider: Process) -> None:
    url = provider.line("distributed://")
    with Registry(interfaces=LOOPBACK, **transport_options, timeout=0.2) as with_timeout:
        user = with_timeout.lookup(url, timeout=DEADLINE)
        assert within(user, DEADLINE).hello() == "hello"  # opens the connection
        with pytest.raises(CallTimeout, match=r"0\.2 s") as caught:
            user.nap()
        assert caught.value.maybe_executed
    with Registry(interfaces=LOOPBACK, **transport_options) as without_timeout:
        user = without_timeout.lookup(url, timeout=DEADLINE)
        assert user.hello() == "hello"
        with pytest.raises(CallTimeout, match=r"0\.3 s"):
            within(user, 0.3).nap()
        assert within(user, DEADLINE) == user
        assert without_timeout.lookup(url, timeout=DEADLINE).hello() == "hello", "the timeout applies to one proxy only"


def test_paused_provider_is_evicted_after_a_timeout(transport_options: dict[str, Any], provider: Process) -> None:
    url = provider.line("distributed://")
    with Registry(interfaces=LOOPBACK, **transport_options, timeout=0.2) as with_timeout:
        user = with_timeout.lookup(url, timeout=DEADLINE)
        suspend(provider.popen)
        with pytest.raises(ConnectionLost):
            user.hello()
        until(lambda: is_evicted(with_timeout, url))


class Shops:
    """Providers of one service, in a client's view. Unlisting one does not stop it, so a test sees who is dialed."""

    def __init__(self, stack: ExitStack) -> None:
        self.client = stack.enter_context(Registry(interfaces=LOOPBACK, store=MemoryRegister()))
        self.servers = {name: stack.enter_context(Server("127.0.0.1")) for name in "abc"}
        self.urls = {name: server.serve(name.lower, "shop") for name, server in self.servers.items()}

    def list(self, name: str, unhealthy: str = "") -> None:
        url = self.urls[name]
        self.client._finder.view.put(Offer(name, Service("shop", "Shop", url, ""), url, unhealthy=unhealthy))

    def unlist(self, name: str) -> None:
        self.client._finder.view.drop(name)

    def fail_over_a_copy(self) -> Any:
        """Return a proxy for "a", which is unlisted but works again, after a copy of it has failed over to "b"."""
        self.list("a")
        proxy = self.client.find("Shop")
        self.list("b")
        self.servers["a"].unserve_address(address_of(proxy))
        assert within(proxy, DEADLINE)() == "b"
        self.servers["a"].serve("a".lower, "shop")
        return proxy


@pytest.fixture
def shops() -> Iterator[Shops]:
    with ExitStack() as stack:
        yield Shops(stack)


def test_new_copy_starts_at_the_last_failover_while_its_provider_is_unlisted(shops: Shops) -> None:
    proxy = shops.fail_over_a_copy()
    shops.list("c")
    assert [within(proxy, DEADLINE)() for _ in range(3)] == ["b", "b", "b"]
    assert asyncio.run(within(AsyncProxy(proxy), DEADLINE)()) == "b"
    shops.servers["b"].close()
    assert within(proxy, DEADLINE)() == "c"
    shops.list("b")
    assert address_of(within(proxy, DEADLINE)) == Address.parse(shops.urls["c"])
    shops.list("a")
    assert within(proxy, DEADLINE)() == "a"


def test_failover_of_a_copy_moves_neither_the_proxy_nor_an_earlier_copy(shops: Shops) -> None:
    proxy = shops.fail_over_a_copy()
    shops.list("a")
    earlier = within(proxy, DEADLINE)
    shops.unlist("a")
    assert within(proxy, DEADLINE)() == "b"
    assert proxy() == "a"
    assert earlier() == "a"


def test_new_copy_does_not_start_at_a_provider_that_lookups_skip(shops: Shops) -> None:
    proxy = shops.fail_over_a_copy()
    shops.list("b", unhealthy="HTTP 503")
    assert within(proxy, DEADLINE)() == "a"
    shops.unlist("b")
    assert within(proxy, DEADLINE)() == "a"


@pytest.mark.parametrize("seconds", [0, -1, float("nan")])
def test_timeout_must_be_positive(seconds: float) -> None:
    with pytest.raises(BadTime, match="seconds"):
        Registry(timeout=seconds)
    with Registry(interfaces=LOOPBACK) as registry:
        registry.register("Thing", object(), shared=True)
        with pytest.raises(BadTime, match="seconds"):
            within(registry.find("Thing"), seconds)
