"""The warning for a borrower that waits for a device that it holds itself."""

import asyncio
import gc
from concurrent.futures import ThreadPoolExecutor

import pytest

from discovery import Registry
from discovery.errors import ServiceOnLoan
from election.stores.memory import MemoryRegister
from tests.support.waiting import DEADLINE, until

URL = "distributed://lab/Board"
BRIEF_SECONDS = 0.6


class Board:
    def flash(self):
        pass


@pytest.fixture
def store():
    return MemoryRegister()


@pytest.fixture
def lab(store, tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))
    with Registry("lab", interfaces=["127.0.0.1"], store=store, secret="s") as registry:
        registry.register("Board", Board(), device="B1")
        yield registry


@pytest.fixture
def warnings(caplog):
    """Not `own_log`, because a task's wait may reuse a thread of an earlier test."""
    return lambda: [message for message in caplog.messages if "already borrowed" in message]


def wait_in_vain(loan):
    with pytest.raises(ServiceOnLoan), loan:
        pass


async def await_in_vain(loan):
    with pytest.raises(ServiceOnLoan):
        async with loan:
            pass


def test_thread_is_warned_once_and_gets_a_device_that_appears(lab, warnings):
    def add_device():
        until(warnings)
        lab.register("Board", url="tcp://192.0.2.7:2002", device="B2")

    with ThreadPoolExecutor() as threads, lab.borrow(URL):
        threads.submit(add_device)
        with lab.borrow("Board", timeout=DEADLINE, holder="another name") as second:
            assert second == "tcp://192.0.2.7:2002"
    (warning,) = warnings()
    assert "thread" in warning


def test_loan_from_another_registry_counts(lab, store, warnings):
    with Registry(interfaces=["127.0.0.1"], store=store, secret="s") as other, other.borrow(URL, timeout=DEADLINE):
        until(lambda: lab.providers(URL)[0].on_loan)
        wait_in_vain(lab.borrow(URL, timeout=BRIEF_SECONDS))
    assert len(warnings()) == 1


def test_task_is_warned_of_its_own_loan_and_of_its_threads(lab, warnings):
    async def nest():
        async with lab.borrow(URL):
            await await_in_vain(lab.borrow(URL, timeout=BRIEF_SECONDS))

    asyncio.run(nest())
    with lab.borrow(URL):
        asyncio.run(await_in_vain(lab.borrow(URL, timeout=BRIEF_SECONDS)))
    of_task, of_thread = warnings()
    assert "task" in of_task
    assert "thread" in of_thread


def test_other_threads_and_tasks_do_not_count_whoever_created_the_loan(lab, warnings):
    async def hold_beside_another_task():
        async with lab.borrow(URL):
            await asyncio.create_task(await_in_vain(lab.borrow(URL, timeout=BRIEF_SECONDS)))

    asyncio.run(hold_beside_another_task())
    with ThreadPoolExecutor() as threads, lab.borrow(URL):
        threads.submit(wait_in_vain, lab.borrow(URL, timeout=BRIEF_SECONDS)).result()
    assert not warnings()


def test_task_that_nothing_refers_to_still_returns_its_loan(lab):
    async def hold(entered):
        async with lab.borrow(URL):
            entered.set()
            await asyncio.Event().wait()

    async def drop_a_task():
        def is_returned():
            loop.call_soon_threadsafe(gc.collect)  # on the loop, which the task's `__aexit__` needs
            return not lab.providers(URL)[0].on_loan

        loop = asyncio.get_running_loop()
        entered = asyncio.Event()
        asyncio.create_task(hold(entered))  # noqa: RUF006 - the mistake under test
        await entered.wait()
        await asyncio.to_thread(until, is_returned)

    asyncio.run(drop_a_task())


def test_no_warning_without_a_wait_for_an_own_device(lab, warnings):
    lab.register("Board", Board(), device="B2")
    with lab.borrow(URL), lab.borrow(URL, timeout=DEADLINE):  # the second one is free
        wait_in_vain(lab.borrow(URL))  # this does not wait
    with ThreadPoolExecutor(1) as thread, lab.borrow(f"{URL}?device=B1"):
        other = lab.borrow(f"{URL}?device=B2")
        thread.submit(other.__enter__).result()
        wait_in_vain(lab.borrow(f"{URL}?device=B2", timeout=BRIEF_SECONDS))  # we have returned this one
        thread.submit(other.__exit__, None).result()
    assert not warnings()
