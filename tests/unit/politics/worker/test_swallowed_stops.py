"""A job that catches the error of `term.check()` and returns gets a warning."""

import asyncio
import contextlib
import logging
import uuid
from collections.abc import Callable, Iterator
from typing import Any

import pytest

from discovery.registry.provider.leadership import check_leadership
from politics import Group, LeadershipLost, Scheduler, ShardWorker, StaticQueueWorker, Term, TokenWorker
from politics.testing import Rehearsal

Job = Callable[[Term], object]
KINDS = ["worker", "scheduled", "scheduler", "buckets"]


@pytest.fixture
def test() -> Iterator[Rehearsal]:
    with Rehearsal() as rehearsal:
        yield rehearsal


def swallow(term: Term) -> None:
    term.lost.wait()
    with contextlib.suppress(Exception):
        term.check()


def start(test: Rehearsal, kind: str, job: Job, **options: Any) -> Any:
    """Start a worker with a new name, and wait until its job is running."""
    group = uuid.uuid4().hex
    worker: Any
    if kind == "scheduler":
        worker = Scheduler(group)
        worker.every(60, name="job", **options)(job)
        worker.start()
    elif kind == "buckets":
        worker = StaticQueueWorker(group=group, buckets=1, **options)
        worker.start(lambda _bucket, term: job(term))
    else:
        worker = TokenWorker(group=group, schedule="* * * * *" if kind == "scheduled" else None, **options)
        worker.start(job)
    test.clock.advance(65)
    return worker


def warnings(log: pytest.LogCaptureFixture) -> list[str]:
    messages = [record.getMessage() for record in log.records if record.levelno == logging.WARNING]
    return [message for message in messages if "except LeadershipLost: raise" in message]


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize("on_failover", ["rerun", "skip"])
def test_shutdown_is_reported_and_the_run_stays_done(
    test: Rehearsal, kind: str, on_failover: str, own_log: pytest.LogCaptureFixture
) -> None:
    own_log.set_level(logging.INFO)
    start(test, kind, swallow, on_failover=on_failover).stop()
    (warning,) = warnings(own_log)
    assert "asked to stop" in warning
    assert ("rerun" in warning) is (on_failover == "rerun")
    assert "done in" in own_log.text


@pytest.mark.parametrize("kind", KINDS)
def test_time_limit_is_reported_once_and_promises_no_rerun(
    test: Rehearsal, kind: str, own_log: pytest.LogCaptureFixture
) -> None:
    terms = list[Term]()

    def job(term: Term) -> None:
        terms.append(term)
        swallow(term)

    start(test, kind, job, time_limit=2)
    test.clock.advance(130)
    assert len(terms) > 1
    (warning,) = warnings(own_log)
    assert "time limit" in warning
    assert "rerun" not in warning


def test_pause_promises_no_rerun(test: Rehearsal, own_log: pytest.LogCaptureFixture) -> None:
    worker = start(test, "worker", swallow)
    Group(worker.group).pause()
    test.clock.advance(5)
    worker.stop()
    (warning,) = warnings(own_log)
    assert "rerun" not in warning


def test_lost_lease_is_reported(test: Rehearsal, own_log: pytest.LogCaptureFixture) -> None:
    test.store.cut(start(test, "worker", swallow))
    test.clock.advance(20)
    assert len(warnings(own_log)) == 1


def test_each_job_of_a_scheduler_is_reported_also_if_async(test: Rehearsal, own_log: pytest.LogCaptureFixture) -> None:
    async def swallow_async(term: Term) -> None:
        with contextlib.suppress(asyncio.CancelledError):
            await asyncio.sleep(3600)
        swallow(term)

    jobs = Scheduler(uuid.uuid4().hex)
    jobs.every(60)(swallow)
    jobs.every(60)(swallow_async)
    with jobs:
        test.clock.advance(65)
    assert len(warnings(own_log)) == 2


def return_on_purpose(term: Term) -> None:
    term.check()
    term.lost.wait()


def raise_again(term: Term) -> None:
    swallow(term)
    term.check()


def catch_our_own_check(term: Term) -> None:
    term.lost.wait()
    with contextlib.suppress(LeadershipLost):
        check_leadership(term, hostname=False, url=None)


@pytest.mark.parametrize("job", [return_on_purpose, raise_again, catch_our_own_check])
def test_other_jobs_are_not_reported(test: Rehearsal, job: Job, own_log: pytest.LogCaptureFixture) -> None:
    start(test, "worker", job).stop()
    assert not warnings(own_log)


def test_canceled_run_is_not_reported(test: Rehearsal, own_log: pytest.LogCaptureFixture) -> None:
    Group(start(test, "worker", swallow).group).cancel()
    test.clock.advance(5)
    assert "canceled" in own_log.text
    assert not warnings(own_log)


def test_shard_is_not_reported(test: Rehearsal, own_log: pytest.LogCaptureFixture) -> None:
    class Indexer(ShardWorker):
        def perform(self, shard: int, term: Term) -> None:
            swallow(term)

    with Indexer(group="indexer", shards=1):
        test.clock.advance(65)
    assert not warnings(own_log)
