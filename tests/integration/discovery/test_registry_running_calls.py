"""A borrower's calls never overlap a call of an earlier borrower, or one that began outside any loan."""

import asyncio
import secrets
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

from discovery import Registry
from discovery.errors import CallTimeout, ServiceOnLoan
from discovery.remote import by_reference, within
from tests.released import PREVIOUS, packages_of
from tests.support.processes import ROOT, python
from tests.support.waiting import DEADLINE, until

BORROWER = """
import sys
sys.path.insert(0, sys.argv[2])
from discovery import Registry
with Registry(interfaces=["127.0.0.1"]).borrow(sys.argv[1], timeout=60, holder="first") as printer:
    printer.hold()
"""


@by_reference
class Tray:
    def __init__(self, printer):
        self.printer = printer

    def hold(self):
        self.printer.hold()


class Printer:
    """Records what runs. `hold` returns once `finish` is set."""

    def __init__(self, registry):
        self.registry = registry
        self.events = []
        self.finish = threading.Event()

    def note(self):
        self.events.append("note")

    def hold(self):
        self.events.append("start")
        assert self.finish.wait(DEADLINE)
        self.events.append("end")

    async def hold_async(self):
        await asyncio.to_thread(self.hold)

    def pages(self):
        yield self.hold()

    async def pages_async(self):
        yield await self.hold_async()

    def tray(self):
        return Tray(self)

    def borrow_itself(self):
        with self.registry.borrow("Printer", timeout=DEADLINE) as printer:
            printer.note()

    async def borrow_itself_async(self):
        async with self.registry.borrow("Printer", timeout=DEADLINE) as printer:
            await printer.note()


@pytest.fixture
def owner(monkeypatch):
    monkeypatch.setenv("POLITICS_SHARED_KEY", secrets.token_hex(32))
    with Registry(f"app{secrets.token_hex(6)}", interfaces=["127.0.0.1"]) as registry:
        yield registry


@pytest.fixture
def client(owner, url):
    with Registry(owner.app, interfaces=["127.0.0.1"]) as registry:
        registry.lookup(url, timeout=DEADLINE)
        yield registry


@pytest.fixture
def printer(owner):
    return Printer(owner)


@pytest.fixture
def url(owner, printer):
    yield owner.register("Printer", printer, shared=True)
    printer.finish.set()


@pytest.fixture
def threads(printer):
    with ThreadPoolExecutor() as threads:
        yield threads
        printer.finish.set()


def borrow_and_note(registry, url):
    with registry.borrow(url, timeout=DEADLINE, ttl=DEADLINE) as borrowed:
        borrowed.note()


def check_next_loan_waits(owner, printer, url, threads):
    """Check that a printer whose loan has ended during `hold` is lent only after that call."""
    until(lambda: "still running" in str(owner.providers(url, loans=True)[0].holder))
    with pytest.raises(ServiceOnLoan, match="still running"), owner.borrow(url):
        pass
    waiter = threads.submit(borrow_and_note, owner, url)
    until(lambda: owner.providers(url, loans=True)[0].waiting)
    printer.finish.set()
    waiter.result(DEADLINE)
    assert printer.events == ["start", "end", "note"]
    until(lambda: not owner.providers(url)[0].on_loan)


@pytest.mark.parametrize("is_old", [False, True])
def test_killed_borrower(owner, printer, url, threads, is_old):
    with python(BORROWER, url, str(packages_of(PREVIOUS) if is_old else ROOT)) as borrower:
        until(lambda: printer.events)
        borrower.kill()
    check_next_loan_waits(owner, printer, url, threads)


CALLS = {
    "method": lambda printer: printer.hold(),
    "async method": lambda printer: printer.hold_async(),
    "generator": lambda printer: list(printer.pages()),
    "async generator": lambda printer: list(printer.pages_async()),
    "reference": lambda printer: printer.tray().hold(),
}


@pytest.mark.parametrize("kind", CALLS)
def test_block_ends_during_a_call(owner, client, printer, url, threads, kind):
    with client.borrow(url, timeout=DEADLINE) as borrowed:
        threads.submit(CALLS[kind], borrowed)
        until(lambda: printer.events)
    check_next_loan_waits(owner, printer, url, threads)


def test_call_that_timed_out_keeps_other_callers_away_until_it_returns(client, printer, url):
    outsider = client.lookup(url)
    with client.borrow(url, timeout=DEADLINE) as borrowed:
        borrowed.tray()  # opens a connection
        with pytest.raises(CallTimeout):
            within(borrowed, 0.5).hold()
        until(lambda: printer.events)
    with pytest.raises(ServiceOnLoan):
        outsider.note()
    printer.finish.set()
    client.lookup(url, timeout=DEADLINE).note()
    assert printer.events == ["start", "end", "note"]


def test_object_that_is_registered_again_is_still_held(owner, printer, url, threads):
    with owner.borrow(url, timeout=DEADLINE) as borrowed:
        threads.submit(borrowed.hold)
        until(lambda: printer.events)
    owner.unregister("Printer")
    owner.register("Printer", printer, shared=True)
    check_next_loan_waits(owner, printer, url, threads)


def test_borrower_waits_for_a_call_from_outside_any_loan(owner, client, printer, url, threads):
    threads.submit(client.lookup(url).hold)
    until(lambda: printer.events)
    with owner.borrow(url, ttl=DEADLINE) as borrowed:
        call = threads.submit(borrowed.note)
        with pytest.raises(TimeoutError):
            call.result(0.3)
        printer.finish.set()
        call.result(DEADLINE)
    assert printer.events == ["start", "end", "note"]


def test_wait_for_a_call_from_outside_any_loan_ends_with_its_name(owner, client, printer, url, threads):
    threads.submit(client.lookup(url).hold)
    until(lambda: printer.events)
    with pytest.raises(ServiceOnLoan, match=r"hold\(\)"), owner.borrow(url, ttl=3) as borrowed:
        borrowed.note()
    assert printer.events == ["start"]


def test_subscriber_from_outside_any_loan_delays_no_borrower(owner, client, printer, url, threads):
    threads.submit(list, client.lookup(url).pages())
    until(lambda: printer.events)
    borrow_and_note(owner, url)
    assert printer.events == ["start", "note"]


@pytest.mark.parametrize("method", ["borrow_itself", "borrow_itself_async"])
def test_method_can_borrow_its_own_object(client, printer, url, method):
    getattr(client.lookup(url), method)()
    assert printer.events == ["note"]
