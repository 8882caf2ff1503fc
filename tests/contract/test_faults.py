"""Faults that every store must tolerate: lost responses, dead connections, Ctrl-C and heavy concurrency."""

import asyncio
import contextlib
import functools
import gc
import random
import signal
import sys
import threading
import traceback
import uuid
import warnings
from collections.abc import Callable, Iterator

import pytest

from election import LeadershipLost, Register, StoreUnavailable, exclusive
from election.stores.connections import idle_connection
from election.stores.zookeeper import ZooKeeperRegister
from politics.leading import lead
from tests.contract.conftest import Stores, each_store, with_a_server
from tests.contract.histories import Recorder
from tests.support.fakes import World
from tests.support.registers import client, read_data
from tests.support.servers.proxy import Proxy
from tests.support.stores import KINDS
from tests.support.waiting import DEADLINE, SOON, until

MANY_THREADS = 200


def run_concurrently(works: list[Callable[[], object]]) -> None:
    """Call the functions concurrently, and assert that all of them return without an error."""
    error: list[BaseException] = []
    gate = threading.Barrier(len(works))

    def call(work: Callable[[], object]) -> None:
        try:
            gate.wait(DEADLINE)
            work()
        except BaseException as exc:  # noqa: BLE001 - it is reported below
            error.append(exc)

    threads = [threading.Thread(target=call, args=(work,), daemon=True) for work in works]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join(DEADLINE)
    assert not error, error
    assert not any(thread.is_alive() for thread in threads), "some threads starved"


@with_a_server
def test_swap_with_a_lost_response_is_not_resent(stores: Stores, name: str) -> None:
    assert stores.server
    other = stores.client()
    with Proxy(stores.server.port) as proxy:
        with client(stores.through(proxy.port, SOON)) as register:
            before: bytes | None = None
            for data in (b"<created by %d>", b"<swapped by %d>", b"<swapped again by %d>"):
                data %= random.SystemRandom().randrange(10**15)
                assert read_data(register, name) == before
                cell = register.read(name)
                proxy.lose_answer_to(data)
                with pytest.raises(StoreUnavailable):
                    register.swap(name, data, cell.version if cell else None)
                assert read_data(other, name) in (data, before)
                assert read_data(register, name) == read_data(other, name)
                assert proxy.sent(data) == 1
                before = read_data(other, name)
        assert proxy.lost == 3


@pytest.fixture
def always_idle(monkeypatch: pytest.MonkeyPatch) -> None:
    """Treat every connection as idle, so that it is checked before each use."""
    monkeypatch.setattr(idle_connection, "IDLE_CHECK_SECONDS", -1.0)


@pytest.mark.usefixtures("always_idle")
@with_a_server
def test_connection_closed_while_idle_fails_no_call(stores: Stores, name: str) -> None:
    assert stores.server
    with Proxy(stores.server.port) as proxy, client(stores.through(proxy.port, SOON)) as register:
        assert register.swap(name, b"<first>", None) is not None
        for call in (
            lambda: register.read(name),
            lambda: register.versions([name]),
            lambda: register.remembers(1),
            register.identity,
        ):
            hang_up(proxy, register)
            call()
        version = register.version(name)
        hang_up(proxy, register)
        assert register.swap(name, b"<second>", version) is not None
        assert proxy.sent(b"<second>") == 1


@pytest.mark.usefixtures("always_idle")
@with_a_server
def test_free_lock_is_acquired_first_try_after_an_idle_disconnect(stores: Stores, name: str) -> None:
    assert stores.server
    with Proxy(stores.server.port) as proxy, client(stores.through(proxy.port, SOON)) as register:
        # On a new store, the first acquisition has to wait out a lease.
        with contextlib.suppress(LeadershipLost), exclusive(name, store=stores.client(), ttl=0.5):
            pass

        @exclusive(name, store=register, ttl=2 * SOON, timeout=0)
        def hourly() -> str:
            return "done"

        for _ in range(4):
            assert hourly() == "done"
            hang_up(proxy, register)


@pytest.mark.usefixtures("always_idle")
@each_store(lambda kind: kind.server and not kind.quorum and kind != KINDS["zookeeper"])  # kazoo sends pings
def test_connection_dropped_silently_by_a_firewall_is_replaced(stores: Stores, name: str, monkeypatch) -> None:
    assert stores.server
    with Proxy(stores.server.port) as proxy, client(stores.through(proxy.port, SOON)) as register:
        assert register.swap(name, b"first", None) is not None
        monkeypatch.setattr(idle_connection, "MAX_IDLE_SECONDS", -1.0)
        for _ in range(3):
            proxy.forget()
            assert register.read(name).data == b"first"  # type: ignore[union-attr]


def hang_up(proxy: Proxy, register: Register) -> None:
    """Close the connection from the server side. For kazoo, wait until its reader thread notices."""
    proxy.hang_up()
    if isinstance(register, ZooKeeperRegister):
        connection = register._holder.get().connection
        until(lambda: not connection.client.connected)


@with_a_server
def test_calls_fail_while_connections_are_refused_and_then_recover(stores: Stores, name: str) -> None:
    assert stores.server
    with Proxy(stores.server.port) as proxy, client(stores.through(proxy.port, SOON)) as register:
        assert register.swap(name, b"first", None) is not None
        for connected in (True, False):
            proxy.refuse()
            for call in (register.identity, lambda: register.read(name), lambda: register.swap(name, b"", None)):
                with pytest.raises(StoreUnavailable):
                    call()
            proxy.accept()
            assert read_data(register, name) == b"first"
            if not connected:
                register.close()


@with_a_server
def test_response_to_an_interrupted_call_is_discarded(stores: Stores, name: str) -> None:
    assert stores.server
    with client(stores.through(timeout=30)) as register, sending_ctrl_c(lambda: 0.02, stores) as press:
        for each in "ab":
            assert register.swap(name + each, each.encode(), None) is not None
        for each, following in ("ab", "ba"):
            stores.server.freeze()
            try:
                assert press(lambda: register.read(name + each)) is None  # noqa: B023
            finally:
                stores.server.thaw()
            assert read_data(register, name + following) == following.encode()


@contextlib.contextmanager
def sending_ctrl_c[T](pause: Callable[[], float], stores: Stores) -> Iterator[Callable[[Callable[[], T]], T | None]]:
    """Send SIGINT repeatedly, `pause()` seconds apart.

    Yields a function that runs a callable and returns None if it was interrupted. Signals are ignored outside of it.
    """
    # While sending a request, kazoo turns any exception into a connection loss.
    ends = (KeyboardInterrupt, StoreUnavailable) if stores.kind == KINDS["zookeeper"] else KeyboardInterrupt
    me, armed, over = threading.get_ident(), False, threading.Event()

    def handle(*_: object) -> None:
        nonlocal armed
        if armed:
            armed = False
            raise KeyboardInterrupt

    def strike() -> None:
        while not over.wait(pause()):
            signal.pthread_kill(me, signal.SIGINT)

    def press(work: Callable[[], T]) -> T | None:
        nonlocal armed
        try:
            armed = True
            answer = work()
            armed = False
        except ends:
            assert not armed, "the call failed without a Ctrl-C"
            return None
        return answer

    def ignored(unraisable: "sys.UnraisableHookArgs") -> None:
        nonlocal armed
        if unraisable.exc_type is KeyboardInterrupt:
            armed = True  # a finalizer swallowed it, so try again
        elif not is_half_built_by_a_library(unraisable.exc_value) and not is_half_started(unraisable.exc_value):
            hook(unraisable)

    hook, sys.unraisablehook = sys.unraisablehook, ignored
    before = signal.signal(signal.SIGINT, handle)
    thread = threading.Thread(target=strike)
    with warnings.catch_warnings():
        warnings.filterwarnings("ignore", "unclosed", ResourceWarning)  # interrupted while creating a socket
        thread.start()
        try:
            yield press
        finally:
            over.set()
            thread.join()
            signal.signal(signal.SIGINT, before)
            gc.collect()
            sys.unraisablehook = hook


def is_half_built_by_a_library(error: BaseException | None) -> bool:
    """Return whether a client library's finalizer missed an attribute, because Ctrl-C interrupted the constructor."""
    package = type(error.obj).__module__.partition(".")[0] if isinstance(error, AttributeError) else None
    return package in ("socket", "http", "urllib3", "pymysql")


def is_half_started(error: BaseException | None) -> bool:
    """Return whether a new thread died before it ran anything, because Ctrl-C interrupted `Thread.start`.

    CPython's `Event.wait` can then release its lock twice, the second time while the new thread holds it.
    """
    first = error.__context__ if isinstance(error, KeyError) else error  # the thread's clean-up may fail too
    if not isinstance(first, RuntimeError):
        return False
    calls = [frame.name for frame in traceback.extract_tb(first.__traceback__)]
    return calls[-3:] == ["_bootstrap_inner", "set", "__exit__"]


def test_ctrl_c_at_any_point_leaves_the_register_usable(stores: Stores, name: str) -> None:
    register, rng, ended = stores.client(), random.Random(7), 0
    names = [f"{name} {number}" for number in range(5)]
    for each in names:
        assert register.swap(each, each.encode(), None) is not None
    with sending_ctrl_c(lambda: rng.uniform(0, 0.001), stores) as press:
        while ended < 25:
            each = rng.choice(names)
            cell = press(lambda: register.read(each))  # noqa: B023
            assert cell is None or cell.data == each.encode()
            ended += cell is None
    for each in names:
        assert read_data(register, each) == each.encode()


def test_concurrent_close_preserves_linearizability(stores: Stores, name: str) -> None:
    register, recorder = stores.client(), Recorder([name], stores.kind.quorum)
    with recorder.running([register, register, stores.client()]), recorder.fault():
        for _ in range(20):
            recorder.more(2)
            register.close()
    assert recorder.violations() == []


@pytest.mark.parametrize(("blocked_method", "due"), [("read", 0.3), ("swap_many", 3.4)])
def test_resign_waits_for_a_renewer_request_in_flight(blocked_method: str, due: float) -> None:
    """Otherwise that request could reopen a store that the caller closes after resigning."""
    world, asked, resigned, late = World(), threading.Event(), threading.Event(), list[bool]()
    link = world.store.link()
    term = world.leader(link=link)

    def hold_up(method: str) -> None:
        if method == blocked_method:
            asked.set()
            late.append(resigned.wait(0.1))

    link.before = hold_up
    world.clock.advance(due)
    thread = threading.Thread(target=world.renewer.renew_due)
    thread.start()
    assert asked.wait(DEADLINE)
    term.resign()
    resigned.set()
    thread.join()
    assert late == [False]


def test_many_threads_share_one_register(stores: Stores, name: str) -> None:

    def use(register: Register, number: int) -> None:
        mine = f"{name} {number}"
        first, second = (b"%d %s" % (number, word) for word in (b"first", b"second"))
        assert register.swap(mine, second, register.swap(mine, first, None)) is not None
        assert register.read(mine).data == second  # type: ignore[union-attr]

    register = stores.client()
    run_concurrently([functools.partial(use, register, number) for number in range(MANY_THREADS)])


def test_two_event_loops_share_a_register_and_never_both_lead(stores: Stores, name: str) -> None:
    leading = list[str]()

    async def use(register: Register, who: str) -> None:
        cells = [f"{name} {who} {number}" for number in range(20)]
        versions = await asyncio.gather(
            *(asyncio.to_thread(register.swap, cell, cell.encode(), None) for cell in cells)
        )
        assert None not in versions
        found = await asyncio.gather(*(asyncio.to_thread(register.read, cell) for cell in cells))
        assert [cell and cell.data for cell in found] == [cell.encode() for cell in cells]
        async with lead(name, store=register, lease_ttl=4.0) as term:
            assert not leading
            leading.append(who)
            await asyncio.sleep(0.01)  # give the other loop a chance to enter
            assert term.valid
            assert leading.pop() == who

    register = stores.client()
    run_concurrently([functools.partial(asyncio.run, use(register, who)) for who in ("one", "two")])


@pytest.mark.usefixtures("listed")
@pytest.mark.parametrize("letter", ["é", "☃", "𝄞", "%", " x"])
def test_longest_name_with_the_largest_value(stores: Stores, letter: str) -> None:
    own = uuid.uuid4().hex[: 8 + (72 % len(letter.encode()))]
    name = own + letter * ((80 - len(own)) // len(letter.encode()))
    name += "y" * (80 - len(name.encode()))
    register, other = stores.client(), stores.client()
    version = register.swap(name, bytes(range(256)) * 4, None)
    assert version is not None
    assert register.version(name) == version
    assert register.swap(name, bytes(range(255, -1, -1)) * 4, version) is not None
    assert read_data(other, name) == bytes(range(255, -1, -1)) * 4
    names = other.names()
    assert names is None or name in list(names)
