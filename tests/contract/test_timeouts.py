"""Every public call that takes a timeout gives up on a silent peer, from one thread and from many.

The rule is under "Timeouts" in docs/store-reference.md. All calls of a test run at once, so it lasts as long as its
slowest call.
"""

import asyncio
import contextlib
import functools
import secrets
import sqlite3
import threading
import time
from collections import Counter
from collections.abc import Callable
from typing import NamedTuple

import httpx
import pytest
import requests

from discovery import Client, Registry, RingFinger
from discovery.errors import ConnectionLost, LoanLost, RequestExpired, RingNotFound, ServiceNotFound
from discovery.http import AsyncTransport, ServiceSession, Transport
from discovery.remote import address_of, within
from discovery.rings import Registration, find, services
from election import Candidate, Lock, NotElected, ReadWriteLock, Semaphore, StoreUnavailable
from election.stores.sqlite import register as sqlite_register
from politics import Group
from politics.jobs import Jobs, Queue
from tests.contract.conftest import kinds
from tests.support.processes import python, suspend
from tests.support.waiting import DEADLINE, SOON, STEADY_TTL, until

TIMEOUT = 1.0
STORE_TIMEOUT = 0.5
MANY = 40
"""If each of these threads added `STORE_TIMEOUT`, the last would exceed a lock's limit by more than `SOON`."""
TICK_SECONDS = 0.1

PEER = """
import sys, threading
from discovery import Registry, RingServer

class Device:
    def ping(self):
        return "pong"
    def readings(self):
        yield 1
        threading.Event().wait()

ring = RingServer(port=0, host="127.0.0.1", announce=False).start()
registry = Registry(sys.argv[1])
registry.register("Shared", Device(), shared=True)
for device in ("one", "two"):
    registry.register("Lent", Device(), device=device)
print("ring", ring.port)
registry.serve_forever()
"""


class Row(NamedTuple):
    """A call, the type of its exception or result, and the seconds that the manual allows it."""

    call: Callable[[], object]
    outcome: type | tuple[type, ...]
    limit: float = TIMEOUT


def assert_all_give_up(prepare: Callable[[int], dict[str, Row]], silence: contextlib.AbstractContextManager) -> None:
    """Make each call during `silence`. `prepare(threads)` returns the rows, with new clients for that many threads."""
    calls = []
    for threads in (1, MANY):
        for name, row in prepare(threads).items():
            calls += [(f"{name} in {threads} threads", row)] * threads
    outcomes = {}

    def run(index, row):
        try:
            outcomes[index] = row.call()
        except Exception as exc:  # noqa: BLE001 - it is checked below
            outcomes[index] = exc

    with silence:
        for index, (_name, row) in enumerate(calls):
            threading.Thread(target=run, args=(index, row), daemon=True).start()
        waited = 0.0  # counted in ticks, so that a stall of the host counts as only one
        while running := [call for index, call in enumerate(calls) if index not in outcomes]:
            late = Counter(name for name, row in running if waited > row.limit + SOON)
            assert not late
            time.sleep(TICK_SECONDS)
            waited += TICK_SECONDS
    wrong = {name: outcomes[i] for i, (name, row) in enumerate(calls) if not isinstance(outcomes[i], row.outcome)}
    assert not wrong


def responds(register) -> bool:
    try:
        register.identity()
    except StoreUnavailable:
        return False
    return True


@contextlib.contextmanager
def silent_store(stores):
    """Freeze the store's servers. The nearest thing for SQLite is another connection's open transaction."""
    with contextlib.ExitStack() as stack:
        if stores.server:
            for server in stores.server.members if stores.kind.quorum else [stores.server]:
                stack.callback(server.thaw)
                server.freeze()
        else:
            other = stack.enter_context(contextlib.closing(sqlite3.connect(stores.client().path, timeout=DEADLINE)))
            other.execute("BEGIN EXCLUSIVE")
        yield
    until(functools.partial(responds, stores.client()), "the store, which later tests share")


@contextlib.contextmanager
def silent_process(process):
    suspend(process.popen)
    try:
        yield
    finally:
        process.kill()


def store_parameters(*, quick=(), only=None):
    """Return a parameter for each store that can go silent. All but the `quick` ones are left to the nightly run."""
    parameters = []
    for parameter in kinds(lambda kind: kind.shared):
        (kind,) = parameter.values
        marks = [] if kind in quick else [pytest.mark.nightly]
        if only is None or kind in only:
            parameters.append(pytest.param(kind, marks=[*parameter.marks, *marks]))
    return parameters


@pytest.fixture
def stack():
    with contextlib.ExitStack() as stack:
        yield stack


@pytest.fixture
def app():
    return f"app-{secrets.token_hex(4)}"


@pytest.fixture
def peer(app):
    with python(PEER, app) as process:
        yield process


def ring_address(peer):
    return f"127.0.0.1:{peer.line('ring ').split()[1]}"


def in_event_loop(function, *args, **kwargs):
    return lambda: asyncio.run(function(*args, **kwargs))


async def enter(lock):
    async with lock:
        pass


async def enter_new_lock_until_canceled(register, prefix):
    async with asyncio.timeout(TIMEOUT):
        await enter(Lock(f"{prefix}-{secrets.token_hex(4)}", store=register))


def borrow(registry, url, timeout):
    with registry.borrow(url, timeout=timeout):
        pass


def lookup_rows(registry, app):
    """Return the rows that search for a service that nobody has announced."""
    url = f"distributed://{app}/Missing"
    return {
        "lookup": Row(lambda: registry.lookup(url, timeout=TIMEOUT), ServiceNotFound),
        "find": Row(lambda: registry.find("Missing", timeout=TIMEOUT), ServiceNotFound),
        "borrow of an unknown device": Row(lambda: borrow(registry, url, TIMEOUT), ServiceNotFound),
    }


@pytest.mark.parametrize("stores", store_parameters(quick=("sqlite", "quorum", "redis")), indirect=True)
def test_silent_store(stores, opened, stack, app, name, monkeypatch):
    monkeypatch.setattr(sqlite_register, "BUSY_TIMEOUT_SECONDS", STORE_TIMEOUT)
    url = stores.through(timeout=STORE_TIMEOUT) if stores.server else stores.url
    limit = 3 + 2 * STORE_TIMEOUT

    def connect():
        register = opened(url)
        until(lambda: responds(register))
        return register

    def prepare(threads):
        store = connect if threads == 1 else functools.cache(connect)  # a single thread has the connection to itself
        locks = {
            "Lock": Lock(name, store=store(), timeout=TIMEOUT),
            "Lock that tries once": Lock(name, store=store(), timeout=0),
            "Semaphore": Semaphore(name, 3, store=store(), timeout=TIMEOUT),
            "read lock": ReadWriteLock(name, store=store(), timeout=TIMEOUT).read,
            "write lock": ReadWriteLock(name, store=store(), timeout=TIMEOUT).write,
        }
        rows = {kind: Row(lock.acquire, StoreUnavailable, limit) for kind, lock in locks.items()}
        async_lock = Lock(name, store=store(), timeout=TIMEOUT)
        rows["async with"] = Row(in_event_loop(enter, async_lock), StoreUnavailable, limit)
        used = store()
        Lock(f"{name}-first", store=used, ttl=TIMEOUT).acquire().resign()  # later locks then begin with a claim
        rows["asyncio.timeout"] = Row(in_event_loop(enter_new_lock_until_canceled, used, name), TimeoutError, limit)
        register = store()
        rows["campaign"] = Row(lambda: Candidate(register, name).campaign(TIMEOUT), NotElected, limit)
        if stores.server:  # SQLite still answers the read that finds nothing to cancel
            group = Group(name, store=store())
            rows["cancel"] = Row(lambda: group.cancel(wait=TIMEOUT), StoreUnavailable, limit)
        return rows | lookup_rows(stack.enter_context(Registry(app, store=url)), app)

    assert_all_give_up(prepare, silent_store(stores))


@pytest.mark.parametrize("stores", store_parameters(only=("sqlite", "postgresql", "mysql")), indirect=True)
def test_silent_job_database(stores, stack, app):
    def prepare(threads):
        queue = stack.enter_context(contextlib.closing(Queue(stores.url, app)))
        queue.put("ready")
        jobs = stack.enter_context(contextlib.closing(Jobs(stores.url)))
        receipt = jobs.task(lambda: None, name="nothing", queue=app).later()
        # On SQLite, each thread ahead adds half a second, in up to two rounds.
        limit = TIMEOUT + 25 if stores.server else TIMEOUT + 10 + threads
        return {
            "claim": Row(lambda: queue.claim(TIMEOUT), StoreUnavailable, limit),
            "result": Row(lambda: receipt.result(TIMEOUT), StoreUnavailable if stores.server else TimeoutError, limit),
        }

    assert_all_give_up(prepare, silent_store(stores))


def test_silent_provider(peer, stack, app):
    def prepare(_threads):
        registry = stack.enter_context(Registry(timeout=TIMEOUT))
        proxy = registry.lookup(f"distributed://{app}/Shared", timeout=DEADLINE)
        address = address_of(proxy)
        client = stack.enter_context(contextlib.closing(Client(timeout=TIMEOUT, connect_timeout=TIMEOUT)))
        device = f"distributed://{app}/Lent"
        borrower = stack.enter_context(Registry())
        borrow(borrower, device, DEADLINE)
        return {
            "Registry": Row(lambda: proxy.ping(), ConnectionLost, TIMEOUT + 5),
            "within": Row(lambda: within(proxy, TIMEOUT).ping(), ConnectionLost, TIMEOUT + 5),
            "Client": Row(lambda: client.call(address, "ping"), ConnectionLost),
            "borrow": Row(lambda: borrow(borrower, device, TIMEOUT), ConnectionLost, 2),
        }

    assert_all_give_up(prepare, silent_process(peer))


@pytest.mark.nightly
def test_searches_in_a_silent_ring(peer, stack, app):
    url = f"distributed://{app}/Missing"

    def prepare(_threads):
        finger = RingFinger(ring_address(peer))
        registry = stack.enter_context(Registry(app, ring=ring_address(peer)))
        template = (None, "Missing", None, None)
        transport = stack.enter_context(Transport(registry, lookup_timeout=TIMEOUT))
        async_transport = AsyncTransport(registry, lookup_timeout=TIMEOUT)
        session = stack.enter_context(ServiceSession(registry, lookup_timeout=TIMEOUT))
        request = httpx.Request("GET", url)
        return lookup_rows(registry, app) | {
            "alookup": Row(in_event_loop(registry.alookup, url, timeout=TIMEOUT), ServiceNotFound),
            "afind": Row(in_event_loop(registry.afind, "Missing", timeout=TIMEOUT), ServiceNotFound),
            "browse": Row(lambda: registry.browse("_missing._tcp", timeout=TIMEOUT), list),
            "watch": Row(lambda: registry.watch(template).get(TIMEOUT), RequestExpired),
            "watch_providers": Row(lambda: registry.watch_providers(template).get(TIMEOUT), RequestExpired),
            "Transport": Row(lambda: transport.handle_request(request), httpx.ConnectError),
            "AsyncTransport": Row(in_event_loop(async_transport.handle_async_request, request), httpx.ConnectError),
            "Adapter": Row(lambda: session.get(url), requests.ConnectionError),
            "lookup_ring_any": Row(lambda: finger.lookup_ring_any(TIMEOUT), RingNotFound),
            "rings": Row(lambda: list(finger.rings(TIMEOUT)), list),
            "services": Row(lambda: services(finger, TIMEOUT), RingNotFound, 2 * TIMEOUT),
        }

    assert_all_give_up(prepare, silent_process(peer))


@pytest.mark.nightly
def test_long_waits_for_a_silent_ring_or_provider(peer, stack, app):
    template = ("missing",)

    def prepare(threads):
        finger = RingFinger(ring_address(peer), client=stack.enter_context(contextlib.closing(Client())))
        ring = finger.lookup_ring_any(DEADLINE)
        events = [ring.notify(None, template) for _ in range(threads)]
        for stream in events:
            stack.callback(stream.drop)

        registry = stack.enter_context(Registry(timeout=SOON))
        proxy = registry.lookup(f"distributed://{app}/Shared", timeout=DEADLINE)
        generators = [proxy.readings() for _ in range(threads)]
        assert [next(generator) for generator in generators] == [1] * threads
        borrower = stack.enter_context(Registry())
        loan = borrower.borrow(f"distributed://{app}/Lent", ttl=STEADY_TTL, timeout=DEADLINE)
        stack.enter_context(contextlib.suppress(LoanLost))
        device = stack.enter_context(loan)
        assert device.ping() == "pong"  # so that one call hangs on an open connection

        def register():
            registration = Registration(threading.Event(), "name", finger=RingFinger(ring_address(peer)))
            return stack.enter_context(registration).wait(TIMEOUT)

        return {
            "read": Row(lambda: ring.read(template, TIMEOUT), ConnectionLost, TIMEOUT + 15),
            "take": Row(lambda: ring.take(template, TIMEOUT), ConnectionLost, TIMEOUT + 15),
            "move": Row(lambda: ring.move(print, template, TIMEOUT), ConnectionLost, TIMEOUT + 15),
            "events": Row(lambda: events.pop().get(TIMEOUT), RequestExpired),
            "find": Row(lambda: find("missing", finger=finger, timeout=TIMEOUT), RingNotFound, 5),
            "Registration": Row(register, bool),
            # The announcement or the loan expires first, and then probes of 2 seconds each fail for 15 seconds.
            "generator": Row(lambda: next(generators.pop()), ConnectionLost, 13 + 20),
            "borrowed object": Row(lambda: device.ping(), ConnectionLost, STEADY_TTL + 20),
        }

    assert_all_give_up(prepare, silent_process(peer))
