"""A stop request is neither an item's error nor a success."""

import asyncio
import contextlib
import uuid
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from multiprocessing.pool import ThreadPool
from typing import Any

import pytest

from discovery.registry.provider.leadership import check_leadership
from election import ElectionError
from politics import Group, LeadershipLost, Lock, Scheduler, StaticQueueWorker, Term, TokenWorker
from politics.testing import FakeTerm, Rehearsal

Job = Callable[[Term], object]
KINDS = ["worker", "scheduled", "scheduler", "buckets"]


@pytest.fixture
def test() -> Iterator[Rehearsal]:
    with Rehearsal() as rehearsal:
        yield rehearsal


def start(test: Rehearsal, kind: str, job: Job, endings: list[str], **options: Any) -> Any:
    """Start a worker with a new name, and wait until its job is running. `endings` collects how its runs end."""

    def on_event(event: Any) -> None:
        unit, _, ending = event.kind.value.partition("_")
        if unit == ("bucket" if kind == "buckets" else "slot") and ending in ("done", "failed", "interrupted"):
            endings.append(ending)

    group = uuid.uuid4().hex
    worker: Any
    if kind == "scheduler":
        worker = Scheduler(group, on_event=on_event)
        worker.every(60, name="job", **options)(job)
        worker.start()
    elif kind == "buckets":
        worker = StaticQueueWorker(group=group, buckets=1, **options)
        worker.on_event = on_event
        worker.start(lambda _bucket, term: job(term))
    else:
        worker = TokenWorker(group=group, schedule="* * * * *" if kind == "scheduled" else None, **options)
        worker.on_event = on_event
        worker.start(job)
    test.clock.advance(65)
    return worker


def catch(term: Term) -> None:
    term.lost.wait()
    with contextlib.suppress(LeadershipLost):
        term.check()


async def catch_async(term: Term) -> None:
    with contextlib.suppress(asyncio.CancelledError):
        await asyncio.sleep(3600)
    catch(term)


def leave_in_a_future(term: Term) -> None:
    term.lost.wait()
    with ThreadPoolExecutor() as pool:
        pool.submit(term.check)


@pytest.mark.parametrize("kind", KINDS)
def test_handler_for_an_item_does_not_see_the_request(test: Rehearsal, kind: str) -> None:
    skipped = list[int]()
    endings = list[str]()

    def job(term: Term) -> None:
        term.lost.wait()
        for item in range(3):
            try:
                term.check()
            except Exception:  # noqa: BLE001
                skipped.append(item)

    start(test, kind, job, endings).stop()
    assert skipped == []
    assert endings == ["interrupted"]


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize("job", [catch, catch_async, leave_in_a_future])
def test_run_whose_check_has_raised_is_interrupted(test: Rehearsal, kind: str, job: Job) -> None:
    endings = list[str]()
    start(test, kind, job, endings).stop()
    assert endings == ["interrupted"]


def test_next_leader_reruns_it(test: Rehearsal) -> None:
    worker = start(test, "worker", catch, [], iteration_length=3600)
    worker.stop()
    reruns = list[bool]()
    TokenWorker(group=worker.group, iteration_length=3600).start(lambda term: reruns.append(term.takeover))
    test.clock.advance(5)
    assert reruns == [True]


@pytest.mark.parametrize("kind", KINDS)
def test_it_has_failed_if_the_request_came_from_its_time_limit(test: Rehearsal, kind: str) -> None:
    endings = list[str]()
    start(test, kind, catch, endings, time_limit=2)
    assert set(endings) == {"failed"}


def return_on_purpose(term: Term) -> None:
    term.check()
    term.lost.wait()


def catch_our_own_check(term: Term) -> None:
    term.lost.wait()
    with contextlib.suppress(LeadershipLost):
        check_leadership(term, hostname=False, url=None)


@pytest.mark.parametrize("job", [return_on_purpose, catch_our_own_check])
def test_job_that_returns_without_a_failed_check_is_done(test: Rehearsal, job: Job) -> None:
    endings = list[str]()
    start(test, "worker", job, endings).stop()
    assert endings == ["done"]


def test_canceled_run_stays_canceled(test: Rehearsal, own_log: pytest.LogCaptureFixture) -> None:
    Group(start(test, "worker", catch, []).group).cancel()
    test.clock.advance(5)
    assert "canceled" in own_log.text


def test_multiprocessing_thread_pool_passes_the_request_on() -> None:
    term = FakeTerm()
    term.lose()
    with ThreadPool(1) as pool, pytest.raises(LeadershipLost):
        pool.apply_async(term.check).get(timeout=30)


def test_error_of_a_lock_is_an_ordinary_exception(test: Rehearsal) -> None:
    with Lock("order") as term:
        pass
    with pytest.raises(ElectionError) as raised:
        term.check()
    assert isinstance(raised.value, LeadershipLost)
