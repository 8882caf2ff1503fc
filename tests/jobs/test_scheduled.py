"""The leader schedules and everyone works: a tick puts its jobs once, whoever dies or wakes up late."""

import contextlib
import signal
import sys
from collections.abc import Iterator
from datetime import UTC, datetime
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from election import StaleFence
from politics import Term
from politics.jobs import BadJob, Jobs, JobWorker, NoResult
from tests.jobs.planner import plan
from tests.support.processes import running
from tests.support.waiting import DEADLINE, until


@pytest.fixture
def jobs(tmp_path: Path) -> Iterator[Jobs]:
    """Jobs in a file."""
    with contextlib.closing(Jobs(f"sqlite:///{tmp_path}/jobs.db")) as made:
        yield made


def term(tick: int, name: str = "shop/bill") -> Any:
    """The term of a tick, as far as it matters here."""
    return SimpleNamespace(name=name, iteration=tick, tick=datetime.fromtimestamp(tick, UTC))


def test_the_jobs_of_a_tick_are_put_once_although_its_leader_dies(jobs: Jobs, tmp_path: Path) -> None:
    """The leader is killed between putting a job and noting that the tick is done. The next one runs the tick again.

    By then the job has been done, and has left no trace in its queue.
    """
    store, billed, terms = f"sqlite:///{tmp_path}/leases.db", list[int](), list[Term]()
    bill = jobs.task(name="bill", keep=0)(billed.append)
    with JobWorker(jobs):
        with running(sys.executable, "-m", "tests.jobs.planner", store, f"sqlite:///{tmp_path}/jobs.db") as first:
            assert first.result()[0] == -signal.SIGKILL
        with pytest.raises(NoResult, match="not there any more"):
            jobs.receipt(1).result(DEADLINE)
        with plan(store, bill, terms.append):
            until(lambda: len(terms) > 1)
        until(lambda: len(billed) >= len({term.iteration for term in terms}))
    assert terms[0].takeover
    assert sorted(billed) == sorted({term.iteration for term in terms})


def test_each_call_of_a_tick_is_put_once(jobs: Jobs) -> None:
    """What tells two calls apart is the task and its arguments, and the schedule that they are for."""
    done = list[str]()
    bill = jobs.task(name="bill", keep=0)(done.append)
    first = [bill.later(name, once=term(1000)).id for name in ("Ann", "Bob")]
    with JobWorker(jobs):
        until(lambda: len(done) == 2)
    assert [bill.later(name, once=term(1000)).id for name in ("Ann", "Bob")] == first
    others = [bill.later("Cid", once=term(1000)), bill.later("Ann", once=term(1000, "shop/remind"))]
    others.append(bill.later("Ann", once=term(2000)))
    with JobWorker(jobs):
        until(lambda: len(done) == 5)
    assert len({*first, *(receipt.id for receipt in others)}) == 5
    assert sorted(done) == ["Ann", "Ann", "Ann", "Bob", "Cid"]


def test_a_leader_that_wakes_up_late_puts_nothing(jobs: Jobs) -> None:
    """Once there are jobs for a later tick, those for an earlier one are refused."""
    bill = jobs.task(name="bill")(lambda: None)
    bill.later(once=term(2000))
    with pytest.raises(StaleFence, match="shop/bill: stale fence 1000"):
        bill.later(once=term(1000))
    slot: Any = SimpleNamespace(name="shop", iteration=7, tick=None)
    with pytest.raises(BadJob, match="wants the term of a tick"):
        bill.later(once=slot)
    assert len(list(jobs.queue("default").flush())) == 1
