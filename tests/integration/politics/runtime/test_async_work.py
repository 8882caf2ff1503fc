"""An async `perform` is awaited, and cancelled when leadership is lost."""

import asyncio
import contextlib
import functools
import threading
from collections.abc import Callable
from typing import Any

import pytest

from election import Event, ask_to_resign, open_register
from election.clock import SystemClock
from election.testing import FaultyStore
from politics import Term, TokenWorker
from tests.support.harness import threads
from tests.support.waiting import until

OPTIONS: dict[str, Any] = {"group": "awaiting", "announce": False}


async def coroutine(seen: list[Term], term: Term) -> None:
    await asyncio.sleep(0)
    seen.append(term)


class Callee:
    def __init__(self, seen: list[Term]) -> None:
        self.seen = seen

    async def __call__(self, term: Term) -> None:
        await coroutine(self.seen, term)


class Mailer(TokenWorker):
    seen: list[Term]

    async def perform(self, term: Term) -> None:
        await coroutine(self.seen, term)


class Events(list[Event]):
    def of(self, kind: str) -> list[Event]:
        return [event for event in self if event.kind == kind]


@pytest.mark.parametrize("way", ["perform", "function", "partial", "object", "asyncio.run"])
@pytest.mark.usefixtures("either_loop")
def test_any_async_callable_is_awaited(old_store: str, way: str) -> None:
    seen, events = list[Term](), Events()

    async def function(term: Term) -> None:
        await coroutine(seen, term)

    work: dict[str, Callable[[Term], Any] | None] = {
        "perform": None,
        "function": function,
        "partial": functools.partial(coroutine, seen),
        "object": Callee(seen),
        "asyncio.run": lambda term: asyncio.run(function(term)),
    }
    worker = (Mailer if way == "perform" else TokenWorker)(**OPTIONS, store=old_store, on_event=events.append)
    worker.__dict__["seen"] = seen
    before = threads()
    worker.start(work[way])
    until(lambda: events.of("slot_done"))
    worker.stop()
    assert [term.iteration for term in seen] == [1]
    until(lambda: threads() <= before, "the end of all threads")


class Long(TokenWorker):
    """Runs until it is cancelled, and then cleans up."""

    grace = 60.0

    def __init__(self, **options: Any) -> None:
        super().__init__(**OPTIONS | options)
        self.began, self.ended = threading.Event(), threading.Event()
        self.cleaned: list[bool] = []

    async def perform(self, term: Term) -> None:
        self.began.set()
        try:
            await asyncio.Event().wait()
        finally:
            await asyncio.sleep(0.01)
            self.cleaned.append(term.valid)
            self.ended.set()


@pytest.mark.usefixtures("either_loop")
def test_job_is_cancelled_on_stop(old_store: str) -> None:
    events = Events()
    worker = Long(store=old_store, on_event=events.append)
    with worker:
        until(worker.began.is_set)
    assert worker.cleaned == [True]
    assert "asked to stop" in str(events.of("slot_interrupted")[0].reason)
    assert not events.of("slot_done")


@pytest.mark.usefixtures("either_loop")
def test_job_is_cancelled_on_resign(old_store: str) -> None:
    with Long(store=old_store) as worker:
        until(worker.began.is_set)
        with contextlib.closing(open_register(old_store)) as register:
            ask_to_resign(register, "awaiting")
        until(worker.ended.is_set)
        assert worker.cleaned == [True]


@pytest.mark.usefixtures("either_loop")
def test_job_is_cancelled_when_the_lease_expires() -> None:
    register, events = FaultyStore(SystemClock()).link(), Events()
    with Long(store=register, on_event=events.append, lease_ttl=1.0) as worker:
        until(worker.began.is_set)
        register.cut = True
        until(worker.ended.is_set)
        assert worker.cleaned == [False]
        until(lambda: events.of("slot_interrupted"))
        register.cut = False


@pytest.mark.usefixtures("either_loop")
def test_job_that_ignores_cancellation_holds_the_lease_for_grace(old_store: str) -> None:
    began, release = threading.Event(), threading.Event()

    async def stubborn(term: Term) -> None:
        began.set()
        while not release.is_set():
            with contextlib.suppress(asyncio.CancelledError):
                await asyncio.sleep(0.01)

    worker = TokenWorker(**OPTIONS, store=old_store)
    worker.start(stubborn)
    until(began.is_set)
    worker.stop(grace=0.1)
    assert worker.running
    release.set()
    until(lambda: not worker.running)


@pytest.mark.parametrize("cancels", [True, False], ids=["cancels itself", "raises"])
@pytest.mark.usefixtures("either_loop")
def test_error_or_self_cancellation_is_a_failure(old_store: str, cancels: bool) -> None:
    events = Events()

    async def failing(term: Term) -> None:
        if cancels:
            raise asyncio.CancelledError
        raise ZeroDivisionError

    worker = TokenWorker(**OPTIONS, store=old_store, on_event=events.append)
    worker.start(failing)
    until(lambda: events.of("slot_failed"))
    assert worker.running
    worker.stop()
    assert ("was cancelled" if cancels else "ZeroDivisionError") in str(events.of("slot_failed")[0].reason)


def test_sys_exit_ends_the_process(old_store: str) -> None:

    async def leaving(term: Term) -> None:
        raise SystemExit(3)

    worker = TokenWorker(**OPTIONS, store=old_store)
    with pytest.raises(SystemExit) as caught:
        worker.process(leaving)
    assert caught.value.code == 3


def test_leftover_tasks_are_cancelled(old_store: str) -> None:
    ended = threading.Event()

    async def forgetful() -> None:
        try:
            await asyncio.Event().wait()
        finally:
            ended.set()

    async def work(term: Term) -> None:
        asyncio.create_task(forgetful()).add_done_callback(lambda task: None)
        await asyncio.sleep(0)

    worker = TokenWorker(**OPTIONS, store=old_store, grace=0.1)
    worker.start(work)
    until(ended.is_set)
    worker.stop()
