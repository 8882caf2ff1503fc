"""Metadata, health checks and leader registrations, over mDNS, a store and a ring."""

import contextlib
import secrets
import socket
import threading
from http.server import BaseHTTPRequestHandler, HTTPServer

import pytest
from zeroconf import Zeroconf

from discovery import Registry, RingServer
from discovery.errors import BadAnnouncement, BadTime, BadURL, ServiceNotFound
from election import LeadershipLost
from election.stores.memory import MemoryRegister
from politics import TokenWorker
from tests.support.fakes import elect
from tests.support.waiting import DEADLINE, until

pytestmark = pytest.mark.xdist_group("network")

LOOPBACK = "127.0.0.1"
A, B = "http://192.0.2.1:8080", "http://192.0.2.2:8080"
FAST = {"check_interval": 0.02}
everywhere = pytest.mark.parametrize("make", ["mdns", "store", "ring"], indirect=True)


@pytest.fixture
def make(request, tmp_path):
    """Return a factory of registries that share an app, a secret and a transport."""
    transport, options = getattr(request, "param", "ring"), {}
    app = f"shop{secrets.token_hex(4)}"
    with contextlib.ExitStack() as stack:
        if transport == "store":
            options = {"store": f"sqlite:///{tmp_path}/store.db", "heartbeat": 1}
        elif transport == "ring":
            ring = stack.enter_context(RingServer(port=0, host=LOOPBACK, announce=False))
            options = {"ring": f"{LOOPBACK}:{ring.port}"}
        yield lambda: stack.enter_context(Registry(app, interfaces=[LOOPBACK], secret=app, **options))


def found(registry, name="Api"):
    """Return the addresses among which lookups rotate."""
    with contextlib.suppress(ServiceNotFound):
        return {registry.find(name, timeout=0) for _ in range(4)}
    return set()


def reasons(registry):
    return [provider.unhealthy for provider in registry.providers("Api")]


@everywhere
def test_metadata_filters_lookups_and_borrows(make):
    client = make()
    url = make().register("Api", url=A, shared=True, metadata={"version": "1", "zone": "eu"})
    make().register("Api", url=B, shared=True, metadata={"version": "2+x y", "zone": "eu"})
    until(lambda: found(client, "Api?zone=eu") == {A, B})
    assert found(client, "Api?zone=eu&version=1") == {A}
    assert client.lookup(f"{url}?version=2+x%20y") == B
    assert client.providers(f"{url}?version=1")[0].metadata == {"version": "1", "zone": "eu"}
    with pytest.raises(ServiceNotFound, match="version=1"):
        client.lookup(f"{url}?version=3", timeout=0)
    with client.borrow(f"{url}?version=1") as address:
        assert address == A


@everywhere
def test_failing_provider_leaves_lookups_until_it_recovers(make):
    client, healthy = make(), threading.Event()
    watch = client.watch((None, None, A, None))
    make().register("Api", url=A, shared=True, check=healthy.is_set, **FAST)
    make().register("Api", url=B, shared=True)
    until(lambda: reasons(client) == ["the check returned False", ""])
    assert (found(client), [service.url for service in client.services()]) == ({B}, [B])
    healthy.set()
    until(lambda: found(client) == {A, B})
    healthy.clear()
    until(lambda: found(client) == {B})
    assert [watch.get(DEADLINE).kind for _ in range(2)] == ["added", "removed"]


def test_proxy_moves_away_from_an_unhealthy_provider(make):
    client, healthy = make(), threading.Event()
    healthy.set()
    make().register("Api", lambda: "first", shared=True, check=healthy.is_set, **FAST)
    proxy = client.find("Api", timeout=DEADLINE)
    make().register("Api", lambda: "second", shared=True)
    until(lambda: len(reasons(client)) == 2)
    assert proxy() == "first"
    healthy.clear()
    until(lambda: proxy() == "second")


def test_check_that_hangs_or_raises_fails(make):
    registry, released = make(), threading.Event()

    def check():
        released.wait(DEADLINE)
        raise ValueError("no\ndatabase" + "é" * 200)

    registry.register("Api", url=A, check=check, check_timeout=0.2, **FAST)
    with pytest.raises(ServiceNotFound, match="longer than"):
        registry.find("Api", timeout=0)
    released.set()
    until(lambda: reasons(registry)[0] == "ValueError")


def test_http_check_follows_the_status(make):
    class Handler(BaseHTTPRequestHandler):
        status = 503

        def do_GET(self):
            self.send_response(self.status if self.path == "/health?deep=1" else 404)
            self.end_headers()

    registry = make()
    with HTTPServer((LOOPBACK, 0), Handler) as server:
        threading.Thread(target=server.serve_forever, args=[0.01], daemon=True).start()
        registry.register("Api", url=f"http://{LOOPBACK}:{server.server_port}/v1", check="/health?deep=1", **FAST)
        assert "503" in reasons(registry)[0]
        Handler.status = 204
        until(lambda: found(registry))
        server.shutdown()
    until(lambda: "Refused" in reasons(registry)[0])


def test_tcp_check_needs_a_listener_and_stops_with_the_service(make):
    registry = make()
    with socket.socket() as listener:
        listener.bind((LOOPBACK, 0))
        registry.register("Api", url=A, check=f"tcp://{LOOPBACK}:{listener.getsockname()[1]}", **FAST)
        assert not found(registry)
        listener.listen(1000)
        until(lambda: found(registry))
        registry.unregister("Api")
        until(lambda: "health check of Api" not in [thread.name for thread in threading.enumerate()])


async def async_check():
    return True


INVALID = {
    "number": ({"metadata": {"version": 2}}, BadAnnouncement),
    "key": ({"metadata": {"a=b": ""}}, BadAnnouncement),
    "size": ({"metadata": dict.fromkeys("abc", "x" * 150)}, BadAnnouncement),
    "scheme": ({"check": "ftp://localhost"}, BadURL),
    "port": ({"check": "tcp://localhost"}, BadURL),
    "called": ({"check": True}, TypeError),
    "async": ({"check": async_check}, TypeError),
    "interval": ({"check": int, "check_interval": 0}, BadTime),
    "fence": ({"term": 7}, TypeError),
    "hostname": ({"hostname": True}, TypeError),
}


@pytest.mark.parametrize("case", INVALID)
def test_invalid_option_registers_nothing(case):
    options, error = INVALID[case]
    with Registry("shop", interfaces=[LOOPBACK], store=MemoryRegister(), secret="s") as registry:
        with pytest.raises(error):
            registry.register("Api", **{"url": A, **options})
        assert registry.providers() == []


def test_check_needs_room_to_announce_a_failure(make):
    registry = make()
    large = {"url": f"{A}/{'x' * 190}", "description": "x" * 240, "metadata": dict.fromkeys("ab", "x" * 190)}
    registry.register("Api", **large)
    with pytest.raises(BadAnnouncement, match="limit"):
        registry.register("Web", **large, check=lambda: True)


@everywhere
def test_highest_fence_wins_whatever_the_order(make):
    client, old, new = make(), make(), make()
    with elect() as stale, elect() as current:
        current.fence = stale.fence + 1
        new.register("Api", url=B, term=current)
        old.register("Api", url=A, term=stale)
        until(lambda: len(client.providers("Api")) == 2)
        assert found(client) == {B}
    until(lambda: not client.providers("Api"))
    with pytest.raises(LeadershipLost):
        old.register("Api", url=A, term=stale)


def test_url_and_hostname_follow_the_leading_worker(make):
    class Billing(TokenWorker):
        group, sticky, announce, lease_ttl = "billing", True, False, 3

        def on_elected(self, term):
            self._registry.register("Billing", url=self._url, term=term, hostname=True)

        def perform(self, term):
            pass

    def resolved():
        return {
            socket.inet_ntoa(record.address)
            for record in zeroconf.cache.entries_with_name("billing-leader.local.")
            if getattr(record, "address", None)
        }

    client, store = make(), MemoryRegister()
    first, second = Billing(store=store), Billing(store=store)
    (first._registry, first._url), (second._registry, second._url) = (make(), A), (make(), B)
    with Zeroconf(interfaces=[LOOPBACK]) as zeroconf, first:
        until(lambda: (found(client, "Billing"), resolved()) == ({A}, {"192.0.2.1"}))
        with second:
            first.stop()
            until(lambda: (found(client, "Billing"), resolved()) == ({B}, {"192.0.2.2"}))
        until(lambda: not found(client, "Billing") and not resolved())
