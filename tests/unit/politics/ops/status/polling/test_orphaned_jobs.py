"""When a job counts as one that no running process has."""

import pytest

from politics.health.status import JobKind, LeaseState, LeaseStatus, Process
from politics.ops.status.health_check import Status, check_problems
from politics.ops.status.polling.schedulers import with_processes
from politics.ops.status.row import Row
from politics.peers.peer import SchedulerPeer
from politics.peers.timing import job_set_of
from politics.worker.record.failures import Failures

NOW = 1_800_000_000.0


def job(name="shop/gone", *, age=600, due_in=3600, owner="shop", state=LeaseState.OPEN, **fields):
    lease = LeaseStatus(name, NOW - age, state, JobKind.SCHEDULE, announced_as=owner, due=NOW + due_in, **fields)
    return Row(lease, NOW, scheduler=lease.scheduler)


def process(*jobs):
    """Without jobs, it is a process of an older release."""
    return SchedulerPeer("shop/", "a", "web1", 7, "one", _jobs=job_set_of("shop/", dict.fromkeys(jobs, "@daily")))


def judge(rows, processes):
    return with_processes(rows, {"shop": processes}, sees_workers=True)[0]


@pytest.mark.parametrize(
    ("row", "reason", "status"),
    [
        (job(), "orphaned", Status.WARNING),
        (job(failures=Failures(3)), "orphaned", Status.WARNING),
        (job(due_in=-120, paused=True), "orphaned", Status.WARNING),
        (job(due_in=-120), "late", Status.CRITICAL),
        (job(state=LeaseState.SILENT, holder=Process("canary", 1)), "leaderless", Status.CRITICAL),
    ],
)
def test_a_job_that_every_process_lacks_names_forget(row, reason, status):
    found = judge([row], [process("shop/bill"), process("shop/mail")])
    result, text = check_problems([found])
    assert (found.reasons, result) == ({reason}, status)
    assert text.count("`politics forget shop/gone`") == 1


@pytest.mark.parametrize(
    ("rows", "other"),
    [
        ([job()], process("shop/gone")),
        ([job()], process()),
        ([job(owner=None), job("shop/bill", age=1)], process("shop/bill")),
        ([job(), job("shop/bill", age=1, owner=None)], process("shop/bill")),
        ([job(state=LeaseState.LED, holder=Process("canary", 1))], process("shop/bill")),
    ],
    ids=["one has it", "older release", "unannounced writer", "unannounced process", "running"],
)
def test_a_job_that_some_process_may_have_is_not_orphaned(rows, other):
    found = judge(rows, [process("shop/bill"), other])
    assert (found.orphaned, found.problems) == (False, ())


def test_late_job_that_a_process_has_is_critical():
    result, text = check_problems([judge([job("shop/bill", due_in=-120)], [process("shop/bill")])])
    assert result is Status.CRITICAL
    assert "restart" in text
