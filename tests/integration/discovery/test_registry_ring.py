"""The ring transport: duplicate tuples, outages and reconnects."""

import enum
import secrets
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from functools import partial

import pytest

from discovery import Registry, RingServer
from discovery.beacon import HEARTBEAT_SECONDS
from discovery.errors import DiscoveryError, ServiceNotFound
from discovery.registry import offer, ring_transport
from discovery.registry.ring_transport import RingTransport
from discovery.registry.transport import Properties
from discovery.remote import Client, Server, Stream
from discovery.rings import Registration, RemoteSpace, RingFinger
from discovery.rings.endpoint import RingEndpoint
from discovery.rings.finder import Stop
from discovery.rings.server import OBJECT_ID
from tests.security.untrusted import OPTIONAL_KEY
from tests.support.processes import free_port
from tests.support.waiting import DEADLINE, SOON, until

LOOPBACK = ["127.0.0.1"]
BEAT = 0.2
"""For registries that must reconnect or expire offers quickly. Their own offers may expire at any time."""


@pytest.fixture
def app() -> str:
    return f"app{secrets.token_hex(6)}"


@pytest.fixture
def server() -> Iterator[RingServer]:
    with RingServer(port=free_port(), host="127.0.0.1", announce=False) as server:
        yield server


def registry(server: RingServer, app: str = "", heartbeat: float = HEARTBEAT_SECONDS) -> Registry:
    """Return a registry that also accepts the unsigned offers that a test writes."""
    ring = f"127.0.0.1:{server.port}"
    return Registry(app, interfaces=LOOPBACK, ring=ring, heartbeat=heartbeat, shared_key=OPTIONAL_KEY)


def names(of: Registry, app: str) -> list[str]:
    return [service.service for service in of.services((app, None, None, None))]


class Greeter:
    def greet(self) -> str:
        return "hi"


def test_service_survives_deletion_of_a_duplicate_tuple(server: RingServer, app: str) -> None:
    properties = {"app": app, "name": "Greeter", "url": "http://x.example.com", "n": "0"}
    tuple_ = (offer.ANNOUNCEMENT_KIND, "service-0123456789abcdef", properties)
    with registry(server) as listening:
        copies = [server.space.write(tuple_) for _ in range(2)]
        assert listening.lookup(f"distributed://{app}/Greeter", timeout=DEADLINE) == "http://x.example.com"
        watch = listening.watch((None, None, None, None))
        copies[0].cancel()
        server.space.write((offer.ANNOUNCEMENT_KIND, "service-fedcba9876543210", properties | {"name": "Later"}))
        until(lambda: "Later" in names(listening, app))
        assert names(listening, app) == ["Greeter", "Later"]
        copies[1].cancel()
        until(lambda: names(listening, app) == ["Later"])
        changes = [watch.get(DEADLINE) for _ in range(3)]
        assert [(change.kind, change.service.service) for change in changes] == [
            ("added", "Greeter"),
            ("added", "Later"),
            ("removed", "Greeter"),
        ]


@pytest.mark.parametrize("make_enum", [enum.StrEnum, partial(enum.Enum, type=str)], ids=["StrEnum", "str, Enum"])
def test_string_enums_are_announced_by_value(server, app, make_enum, monkeypatch):
    monkeypatch.setenv("POLITICS_SECRET", "the signature must cover the values too")
    words = make_enum("Words", {"APP": app, "GREETER": "Greeter", "ZONE": "zone", "EUROPE": "eu"})
    with registry(server, words.APP) as provider, registry(server) as client:
        provider.register(words.GREETER, Greeter(), metadata={words.ZONE: words.EUROPE})
        provider.register("Later", url="later")
        with client.borrow(f"distributed://{app}/Greeter?zone=eu", timeout=DEADLINE) as greeter:
            assert greeter.greet() == "hi"
        assert client.lookup(f"distributed://{app}/Later", timeout=DEADLINE) == "later"


def test_each_revision_is_written_once(server: RingServer, app: str) -> None:
    events = server.space.notify(None, (offer.ANNOUNCEMENT_KIND, str, dict))
    with registry(server, app) as owner:
        url = owner.register("Greeter", Greeter(), shared=True)
        until(lambda: len(server.space) == 1)
        with owner.borrow(url):
            until(
                lambda: len(server.space) == 1 and "loan" in server.space.read((offer.ANNOUNCEMENT_KIND, str, dict))[2]
            )
        until(lambda: "loan" not in server.space.read((offer.ANNOUNCEMENT_KIND, str, dict))[2])
    until(lambda: len(server.space) == 0)
    events.cancel()
    revisions = [(event.kind, event.tuple[2]["n"]) for event in events if event.kind != "close"]
    assert revisions == [("write", "0"), ("write", "1"), ("delete", "0"), ("write", "2"), ("delete", "1"),
                         ("delete", "2")]  # fmt: skip


def test_offers_stay_known_during_a_ring_outage(server: RingServer, app: str) -> None:
    with registry(server, app) as owner, registry(server, heartbeat=0.1) as other:
        url = owner.register("Greeter", Greeter(), shared=True)
        until(lambda: names(other, app) == ["Greeter"])
        tried = connection_attempts(other)
        server.close()
        until(lambda: len(tried) >= 10)
        assert other.lookup(url).greet() == "hi"


def test_offer_expires_if_it_does_not_reappear_after_a_restart(server: RingServer, app: str) -> None:
    with registry(server, app) as alive, registry(server, heartbeat=BEAT) as other:
        alive.register("Alive", Greeter(), shared=True)
        server.space.write(
            (offer.ANNOUNCEMENT_KIND, "service-0123456789abcdef", {"app": app, "name": "Dead", "url": "", "n": "0"})
        )
        until(lambda: names(other, app) == ["Alive", "Dead"])
        server.close()
        with RingServer(port=server.port, host="127.0.0.1", announce=False):
            until(lambda: names(other, app) == ["Alive"])
            watch = other.watch((app, "Alive", None, None))
            assert watch.get(DEADLINE).kind == "added"
            other.find("Alive", timeout=DEADLINE)


def test_outage_and_recovery_are_each_logged_once(
    server: RingServer, app: str, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level("INFO", "discovery")

    def logged(text: str) -> int:
        return sum(text in record.getMessage() for record in caplog.records)

    with registry(server, heartbeat=BEAT) as listening:
        tried = connection_attempts(listening)
        server.close()
        until(lambda: len(tried) >= 5)
        with RingServer(port=server.port, host="127.0.0.1", announce=False):
            until(lambda: logged("reconnected"))
            assert (logged("unreachable, retrying"), logged("reconnected"), logged("cannot announce")) == (1, 1, 0)


def connection_attempts(listening: Registry) -> list[None]:
    """Return a list that grows with each of the registry's connection attempts."""
    assert isinstance(listening._transport, RingTransport)
    finger = listening._transport._listener._finger
    lookup, tried = finger.lookup_ring_any, []

    def counting_lookup(timeout: float = 5, *, stop: Stop | None = None) -> RemoteSpace:
        tried.append(None)
        return lookup(timeout, stop=stop)

    finger.lookup_ring_any = counting_lookup  # type: ignore[method-assign]
    return tried


def test_failed_write_is_retried(server: RingServer, app: str) -> None:
    write, refusals = server.space.write, ["once", "twice"]

    def refuse(fields: tuple[str, str, Properties], expires: float) -> object:
        if fields[2].get("loan") and refusals:
            raise OSError(refusals.pop())
        return write(fields, expires)

    with registry(server, app) as owner, registry(server) as other:
        url = owner.register("Greeter", Greeter(), shared=True)
        until(lambda: names(other, app) == ["Greeter"])
        server.space.write = refuse  # type: ignore[assignment, method-assign]
        with owner.borrow(url):
            until(lambda: other.on_loan(other.services((app, None, None, None))[0]))
        assert not refusals


def test_evicted_live_offer_is_restored(server: RingServer, app: str) -> None:
    with registry(server, app) as owner, registry(server, heartbeat=BEAT) as other:
        owner.register("Greeter", Greeter(), shared=True)
        until(lambda: names(other, app) == ["Greeter"])
        watch = other.watch((app, None, None, None))
        other._finder._suspect(lambda known: known.service.app == app)
        assert [watch.get(DEADLINE).kind for _ in range(3)] == ["added", "removed", "added"]


def test_close_interrupts_the_reconnect_backoff(server: RingServer, app: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(ring_transport, "retry_forever", partial(ring_transport.retry_forever, first=3600.0))
    with registry(server, app, heartbeat=60.0) as owner:
        owner.register("Greeter", Greeter(), shared=True)
        transport = owner._transport
        assert isinstance(transport, RingTransport)
        server.close()
        until(lambda: transport._listener.lost)
        owner.close()
        assert not transport._listener._thread.is_alive()
        assert not transport._writer._thread.is_alive()


def test_close_does_not_wait_for_a_pending_start(app: str, monkeypatch: pytest.MonkeyPatch) -> None:
    looking, answer = threading.Event(), threading.Event()

    def start(_: RingTransport) -> None:
        looking.set()
        assert answer.wait(DEADLINE)

    monkeypatch.setattr(RingTransport, "start", start)
    with ThreadPoolExecutor(1) as pool:
        starting = pool.submit((owner := Registry(app, interfaces=LOOPBACK, ring="127.0.0.1:1")).start)
        try:
            assert looking.wait(DEADLINE)
            closing = threading.Thread(target=owner.close)
            closing.start()
            closing.join(SOON)
            assert not closing.is_alive()
        finally:
            answer.set()
        with pytest.raises(DiscoveryError, match="closed"):
            starting.result(DEADLINE)


@pytest.mark.parametrize(
    "answer",
    [5, [5, None], [[5], None], [[()], None], [[("service", 7, {})], None], [[("service", "x", None)], None], [[], -1]],
)
def test_listener_reconnects_after_a_malformed_response(
    server: RingServer, app: str, monkeypatch: pytest.MonkeyPatch, answer: object
) -> None:
    with registry(server, app) as owner, registry(server, heartbeat=BEAT) as other:
        tried = connection_attempts(other)
        with monkeypatch.context() as patched:
            patched.setattr(RingEndpoint, "read_all", lambda *_: answer)
            transport = other._transport
            assert isinstance(transport, RingTransport)
            followed = transport._listener._followed
            assert followed is not None
            followed[1].cancel()  # as when the ring is lost
            until(lambda: len(tried) >= 3)
        owner.register("Greeter", Greeter(), shared=True)
        until(lambda: names(other, app) == ["Greeter"])


def test_registry_can_start_before_its_ring(app: str, caplog: pytest.LogCaptureFixture) -> None:
    port = free_port()
    with Registry(app, interfaces=LOOPBACK, ring=f"127.0.0.1:{port}", heartbeat=BEAT) as owner:
        url = owner.register("Greeter", Greeter())
        assert owner.lookup(url).greet() == "hi"
        with pytest.raises(ServiceNotFound, match=f"127.0.0.1:{port}.*unreachable"):
            owner.lookup(f"distributed://{app}/Other", timeout=0)
        with RingServer(port=port, host="127.0.0.1", announce=False) as server, registry(server) as other:
            assert other.lookup(url, timeout=DEADLINE).greet() == "hi"
            (logged,) = (message for message in caplog.messages if "unreachable, retrying" in message)
    assert f"no ring at 127.0.0.1:{port}" in logged


class FlappingRing:
    """Accepts every client, then immediately ends its event stream."""

    def __init__(self) -> None:
        self.subscriptions = 0

    def identity(self) -> str:
        return "flapping"

    def write(self, *anything: object) -> int:
        return 1

    def read_all(self, *anything: object) -> list[object]:
        return [[], None]

    def notify(self, *anything: object) -> Stream:
        self.subscriptions += 1
        return Ended()


class Ended(Stream):
    """An event stream that ends immediately."""

    def next_batch(self) -> None:
        return None

    def cancel(self) -> None:
        pass


def test_flapping_ring_is_logged_once_per_client(app: str, caplog: pytest.LogCaptureFixture) -> None:
    ring = FlappingRing()
    with Server("127.0.0.1") as server, Client(server=lambda: server) as client:
        server.serve(ring, OBJECT_ID)
        where = f"127.0.0.1:{server.port}"
        with (
            Registry(app, interfaces=LOOPBACK, ring=where, heartbeat=2.0),
            Registration(Greeter(), "Flapping", finger=RingFinger([where], client=client)),
        ):
            until(lambda: ring.subscriptions >= 12)
    logged = [message for message in caplog.messages if where in message]
    assert len(logged) == 2, logged


def test_first_lookups_are_spread_over_providers(server: RingServer, app: str) -> None:
    with registry(server, app) as one, registry(server, app) as two:
        one.register("Shared", url="http://one.example.com", shared=True)
        two.register("Shared", url="http://two.example.com", shared=True)
        until(lambda: len(server.space) == 2)

        def found() -> str:
            with registry(server) as new:
                return str(new.lookup(f"distributed://{app}/Shared", timeout=DEADLINE))

        first = found()
        until(lambda: found() != first)
