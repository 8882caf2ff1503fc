"""Background threads survive hostile peers and thread exhaustion."""

import contextlib
import secrets
import threading
from collections.abc import Iterator

import pytest

from discovery import Registry, RingServer, TupleSpace
from discovery.errors import DiscoveryError, LoanLost, RequestExpired
from discovery.registry.loan import Grant, Loan
from discovery.remote import Server
from discovery.remote.client import Client
from discovery.rings import Registration, RingFinger
from discovery.rings.server import OBJECT_ID
from discovery.tuples import SimpleRenewer
from discovery.tuples.pool import MAX_RENEWER_THREADS
from election.stores.memory import MemoryRegister
from tests.support.processes import free_port
from tests.support.waiting import DEADLINE, until

LOOPBACK = ["127.0.0.1"]
IMPOSSIBLE_STACK_BYTES = 1 << 46


@contextlib.contextmanager
def out_of_threads() -> Iterator[None]:
    """Make every thread start inside the block fail, as it would at a process or memory limit."""
    size = threading.stack_size(IMPOSSIBLE_STACK_BYTES)
    try:
        yield
    finally:
        threading.stack_size(size)


class HostileRing:
    """Identifies itself as a ring, and then raises."""

    def __init__(self) -> None:
        self.asked = 0

    def identity(self) -> str:
        return "hostile"

    def notify(self, *anything: object) -> None:
        self.asked += 1
        raise ValueError("unexpected failure")


class NoIdentityRing(HostileRing):
    """Raises even when asked for its identity."""

    def identity(self) -> str:
        self.asked += 1
        raise KeyError("unexpected failure")


@contextlib.contextmanager
def hostile(port: int, ring: HostileRing) -> Iterator[None]:
    with Server("127.0.0.1", port) as server:
        server.serve(ring, OBJECT_ID)
        yield


@pytest.mark.parametrize("ring_class", [HostileRing, NoIdentityRing])
def test_registration_survives_a_hostile_ring(ring_class: type[HostileRing]) -> None:
    port, ring = free_port(), ring_class()
    with Server("127.0.0.1") as own, Client(server=lambda: own) as client:
        finger = RingFinger([f"127.0.0.1:{port}"], client=client)
        with hostile(port, ring):
            registration = Registration(object, "Thing", finger=finger, retry=0.1).start()
            until(lambda: ring.asked >= 2)
        with RingServer(port=port, host="127.0.0.1", announce=False), contextlib.closing(registration):
            assert registration.wait(DEADLINE)


@pytest.mark.parametrize("ring_class", [HostileRing, NoIdentityRing])
def test_registry_survives_a_hostile_ring(ring_class: type[HostileRing]) -> None:
    port, ring, app = free_port(), ring_class(), f"app{secrets.token_hex(6)}"
    with RingServer(port=port, host="127.0.0.1", announce=False):
        one, two = (Registry(interfaces=LOOPBACK, ring=f"127.0.0.1:{port}", heartbeat=0.2).start() for _ in "ab")
    with contextlib.closing(one), contextlib.closing(two):
        with hostile(port, ring):
            until(lambda: ring.asked >= 4)
        with RingServer(port=port, host="127.0.0.1", announce=False):
            one.app = app
            one.register("Thing", object(), shared=True)
            assert two.lookup(f"distributed://{app}/Thing", timeout=DEADLINE)


class HostileOwner:
    """A loan's owner whose renewals raise an unexpected exception."""

    def __init__(self, asked: threading.Event) -> None:
        self.asked = asked

    def next_batch(self, timeout: float) -> None:
        self.asked.set()
        raise ValueError("unexpected failure")

    def close(self) -> None:
        pass

    def idle(self, seconds: float) -> None:
        pass

    drop = close


def test_loan_is_lost_when_renewal_raises() -> None:
    asked = threading.Event()
    loan = Loan("thing", 0.2, lambda _: Grant("http://x", None, HostileOwner(asked), 1e12, lambda lost: None))
    with pytest.raises(LoanLost, match="unexpected failure"), loan:
        assert loan.lost.wait(DEADLINE)
    assert asked.is_set()


def test_error_while_returning_a_loan_does_not_propagate() -> None:

    class Quiet(HostileOwner):
        def idle(self, seconds: float) -> None:
            self.asked.wait(seconds)

        def close(self) -> None:
            self.asked.set()

    def give_back(lost) -> None:
        raise ValueError("unexpected failure")

    with Loan("thing", 60.0, lambda _: Grant("http://x", None, Quiet(threading.Event()), 1e12, give_back)):
        pass


class HangingRenewer:
    """A renewer whose second call for each tuple blocks until released."""

    def __init__(self) -> None:
        self.released = threading.Event()
        self.asked: list[object] = []

    def renew(self, stored: tuple[object, ...]) -> float:
        self.asked.append(stored)
        if self.asked.count(stored) == 2:
            self.released.wait()
        return 0.2 if self.asked.count(stored) == 1 else 60.0


def renewing_threads() -> set[threading.Thread]:
    return {thread for thread in threading.enumerate() if thread.name == "tuplespace-renewer"}


def test_hung_renewers_use_a_bounded_number_of_threads() -> None:
    others = renewing_threads()  # threads of a closed space linger for a second
    with TupleSpace() as space:
        hanging = HangingRenewer()
        for number in range(450):
            space.write(("hanging", number), hanging)
        try:
            until(lambda: len(hanging.asked) == 450 + MAX_RENEWER_THREADS)
            assert len(renewing_threads() - others) <= MAX_RENEWER_THREADS
        finally:
            hanging.released.set()
        until(lambda: len(space.read_all(("hanging", None))) == 450)


def test_renewal_resumes_after_thread_exhaustion() -> None:
    with TupleSpace() as space:
        space.write(("other",), DEADLINE)  # starts the background thread
        with out_of_threads():
            entry = space.write(("kept",), SimpleRenewer(0.2))
            until(lambda: not entry.alive)
        until(lambda: entry.alive)


def test_space_works_while_its_thread_cannot_start() -> None:
    with TupleSpace() as space:
        events = space.notify("delete", ("short",))
        with out_of_threads():
            space.write(("short",), 0.1)
            with pytest.raises(RequestExpired):
                space.read(("nothing",), 0.3)
            assert events.get(0).kind == "delete", "the waiting request should have run the expiry"
            space.write(("short",), 0.1)
        assert len(space) <= 1
        assert events.get(DEADLINE).kind == "delete"


def test_borrow_fails_cleanly_when_no_thread_can_start() -> None:
    with Registry(interfaces=LOOPBACK) as registry:
        url = registry.register("Thing", object(), shared=True)
        with registry.borrow(url):  # open all connections first
            pass
        with out_of_threads(), pytest.raises(DiscoveryError, match="cannot be lent now"), registry.borrow(url):
            pass
        with registry.borrow(url):
            pass


@pytest.mark.parametrize("has_fixed_port", [False, True])
def test_server_can_start_again_after_its_thread_could_not(has_fixed_port: bool) -> None:
    server = Server("127.0.0.1", free_port() if has_fixed_port else 0)
    with out_of_threads(), pytest.raises(RuntimeError) as failure:
        server.start()
    with server, Client(timeout=DEADLINE) as client:
        assert client.proxy(server.serve(abs))(-7) == 7
    assert "thread" in str(failure.value)  # its traceback has kept the first listener from being collected


def test_server_can_be_closed_after_its_thread_could_not_start() -> None:
    server = Server("127.0.0.1")
    with out_of_threads(), pytest.raises(RuntimeError):
        server.start()
    server.close()
    with pytest.raises(RuntimeError, match="closed"):
        server.start()


def test_board_can_start_again_after_its_thread_could_not() -> None:
    registry = Registry("shop", interfaces=LOOPBACK, store=MemoryRegister())
    with out_of_threads(), pytest.raises(RuntimeError):
        registry.start()
    with registry:
        registry.register("Api", url="http://192.0.2.1")
        assert registry.find("Api") == "http://192.0.2.1"


def test_health_check_resumes_after_thread_exhaustion(caplog: pytest.LogCaptureFixture) -> None:
    is_healthy = True
    with Registry("shop", interfaces=LOOPBACK, store=MemoryRegister()) as registry:
        registry.register("Api", url="http://192.0.2.1", check=lambda: is_healthy, check_interval=0.01)
        with out_of_threads():
            until(lambda: "skipped" in caplog.text)
            assert registry.find("Api") == "http://192.0.2.1"
            is_healthy = False
        until(lambda: "False" in registry.providers("Api")[0].unhealthy)


def test_register_does_not_wait_for_the_timer_of_its_first_check(monkeypatch: pytest.MonkeyPatch) -> None:
    start = threading.Thread.start

    def start_unless_timer(thread: threading.Thread) -> None:
        if thread.name == "health check timer":
            raise RuntimeError("can't start new thread")
        start(thread)

    with Registry("shop", interfaces=LOOPBACK, store=MemoryRegister()) as registry:
        with monkeypatch.context() as patched:
            patched.setattr(threading.Thread, "start", start_unless_timer)
            registry.register("Api", url="http://192.0.2.1", check=lambda: True, check_interval=0.01)
            assert registry.providers("Api")[0].unhealthy
        assert registry.find("Api", timeout=DEADLINE) == "http://192.0.2.1"
