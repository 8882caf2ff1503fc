"""Which error leaves a `borrow` block after its loan has ended."""

import asyncio
import pickle
import secrets
import traceback
from collections.abc import Iterator

import pytest

from discovery import Registry
from discovery.errors import CallTimeout, ConnectionLost, LoanLost, NoSuchObject
from discovery.remote import within
from tests.support.processes import Process, python, suspend
from tests.support.waiting import DEADLINE

OWNER = """
import itertools, os, sys, threading
from discovery import Registry
from discovery.errors import ConnectionLost
class Printer:
    def crash(self): os._exit(1)
    def hang(self): threading.Event().wait()
    def pages(self): yield from itertools.count()
    def unplug(self): registry.unregister("Printer")
    def unplug_and_fail(self):
        self.unplug()
        raise ConnectionLost("the printer's own connection")
registry = Registry(sys.argv[1], interfaces=["127.0.0.1"])
registry.register("Spare", Printer(), shared=True)
print(registry.register("Printer", Printer(), shared=True), flush=True)
registry.serve_forever()
"""


@pytest.fixture
def registry() -> Iterator[Registry]:
    with Registry(f"app{secrets.token_hex(6)}", interfaces=["127.0.0.1"]) as registry:
        yield registry


@pytest.fixture
def owner(registry: Registry) -> Iterator[Process]:
    with python(OWNER, registry.app) as process:
        yield process


@pytest.fixture
def url(registry: Registry, owner: Process) -> str:
    url = owner.line("distributed://")
    registry.lookup(url, timeout=DEADLINE)
    return url


def leave_with(loan, block) -> Exception:
    """Return the error that leaves the loan's `with` statement."""
    try:
        with loan as printer:
            block(printer)
    except Exception as error:  # noqa: BLE001 - the test inspects it
        return error
    raise AssertionError("the block raised nothing")


def test_rejected_call(registry, url):
    error = leave_with(registry.borrow(url), lambda printer: (printer.unplug(), printer.pages()))
    assert isinstance(error, LoanLost)
    assert isinstance(error, NoSuchObject)
    assert type(error.__cause__) is NoSuchObject
    assert traceback.format_exception_only(error)[0].startswith("discovery.errors.LoanLost: ")


def test_owner_dies_during_a_call(registry, url):
    error = leave_with(registry.borrow(url), lambda printer: printer.crash())
    assert type(error.__cause__) is ConnectionLost
    for copy in (error, pickle.loads(pickle.dumps(error))):
        assert isinstance(copy, LoanLost)
        assert isinstance(copy, ConnectionLost)
        assert copy.maybe_executed


def test_owner_dies_between_calls(registry, owner, url):
    error = leave_with(registry.borrow(url), lambda printer: (owner.kill(), printer.pages()))
    assert isinstance(error, LoanLost)
    assert isinstance(error, ConnectionLost)


def test_owner_dies_during_a_stream(registry, owner, url):
    error = leave_with(registry.borrow(url), lambda printer: [owner.kill() for _ in printer.pages()])
    assert isinstance(error, LoanLost)


def test_call_times_out_on_a_frozen_owner(registry, owner, url):
    loan = registry.borrow(url, ttl=1)

    def block(printer):
        with pytest.raises(AttributeError):
            printer.missing()  # leaves an idle connection
        suspend(owner.popen)
        assert loan.lost.wait(DEADLINE)
        within(printer, 0.1).hang()

    error = leave_with(loan, block)
    assert isinstance(error, LoanLost)
    assert isinstance(error, CallTimeout)


def test_async_block(registry, url):
    async def borrow():
        async with registry.borrow(url) as printer:
            await printer.crash()

    with pytest.raises(LoanLost) as caught:
        asyncio.run(borrow())
    assert type(caught.value.__cause__) is ConnectionLost


def test_caller_of_a_served_borrower_gets_the_class_of_the_failed_call(registry, url):
    def borrow():
        with registry.borrow(url) as printer:
            printer.crash()

    with pytest.raises(ConnectionLost, match="loan ended"):
        registry.lookup(registry.register("Borrower", borrow, shared=True))()


def test_slow_call_on_a_running_loan_passes_through(registry, url):
    error = leave_with(registry.borrow(url), lambda printer: within(printer, 0.5).hang())
    assert not isinstance(error, LoanLost)


def test_error_of_the_method_passes_through(registry, url):
    assert type(leave_with(registry.borrow(url), lambda printer: printer.unplug_and_fail())) is ConnectionLost


def test_error_of_another_service_of_the_same_owner_passes_through(registry, url):
    spare = registry.lookup(f"distributed://{registry.app}/Spare", timeout=DEADLINE)
    assert type(leave_with(registry.borrow(url), lambda _: spare.crash())) is ConnectionLost


def test_own_error_passes_through(registry, owner, url):
    own = ConnectionLost("the borrower's own")

    def block(_):
        owner.kill()
        raise own

    assert leave_with(registry.borrow(url), block) is own
