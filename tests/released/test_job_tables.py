"""The job queue's tables open intact."""

import contextlib
import dataclasses
from collections.abc import Iterator
from datetime import UTC, datetime
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from election import (
    StaleFence,
)
from politics.jobs import Jobs, JobWorker, NoResult, Queue
from tests.released import written_since
from tests.support.commands import politics
from tests.support.samples import TTL, check_jobs, record_of
from tests.support.waiting import DEADLINE


@pytest.fixture
def jobs(samples: Path) -> Iterator[Jobs]:
    with contextlib.closing(Jobs(f"sqlite:///{samples}/jobs.db")) as instance:
        yield instance


@written_since("0.2.0")
def test_queued_calls_run_and_stored_results_are_readable(jobs: Jobs) -> None:

    @jobs.task
    def add(one: int, two: int) -> int:
        return one + two

    @jobs.task
    def bill(name: str) -> str:
        return f"billed {name}"

    @jobs.task
    @dataclasses.dataclass
    class Letter:
        to: str

        def send(self, times: int) -> str:
            return self.to * times

    assert jobs.receipt(1).result(0) == 3
    with JobWorker(jobs):
        assert [jobs.receipt(job).result(DEADLINE) for job in (2, 3, 11)] == [7, "AnnAnn", "billed Ann"]


@written_since("0.2.0")
def test_repeated_or_stale_tick_enqueues_no_second_job(jobs: Jobs, store: str) -> None:
    bill, tick = jobs.task(name="bill")(print), record_of(store, "shop/bill").note["tick"]

    def put(tick: int) -> int:
        term: Any = SimpleNamespace(name="shop/bill", iteration=tick, tick=datetime.fromtimestamp(tick / 1000, UTC))
        return bill.later("Ann", once=term).id

    assert put(tick) == 11
    with pytest.raises(StaleFence):
        put(tick - 1000)
    assert put(tick + 1000) == 12


@written_since("0.2.0")
def test_queues_keep_job_states_order_and_pauses(jobs: Jobs, samples: Path) -> None:
    database = f"sqlite:///{samples}/jobs.db"
    with Queue(database, "letters", lease=TTL) as letters:
        assert letters.put("waits", key="Ann") == 9
        done = list[tuple[Any, int]]()
        for _ in range(3):
            with letters.claim(DEADLINE) as job:  # type: ignore[union-attr]
                done.append((job.data, job.attempt))
        assert done[0] == ("urgent", 1)
        assert sorted(done) == [("began", 2), ("urgent", 1), ("waits", 1)]
        assert letters.claim(0) is None
        assert letters.stats()[1:6] == (1, 0, 0, 4, 1)
    assert jobs.receipt(5).result(0) == {"sent": True}
    with pytest.raises(NoResult, match="no such address"):
        jobs.receipt(6).result(0)
    with Queue(database, "paused") as paused:
        assert paused.claim(0) is None
        assert politics("jobs", "resume", "paused", "--database", database).status == 0
        with paused.claim(DEADLINE) as job:  # type: ignore[union-attr]
            assert job.data == "kept back"


@written_since("0.3.0.dev0")
def test_typed_job_data(samples):
    check_jobs(f"sqlite:///{samples}/invoices.db")
