"""How the verdict differs for the entries of `Scheduler.each`, and for the job of their source. Pure.

An entry belongs to one customer, so its failure or its wait for a thread must not page an operator. It is judged as any
job first, and then excused according to how its siblings, the other entries of that `each`, are doing.
"""

from collections.abc import Iterable, Sequence
from dataclasses import replace
from typing import NamedTuple

from politics.health.status import JobKind, LeaseStatus
from politics.health.verdict import LATE_AFTER_SECONDS, Evidence, Problem, Reason, verdict, worst_first
from politics.worker.cron.each import SOURCE_KEY, are_many_failing, source_job_name
from politics.worker.cron.schedule import NEVER_MS

WAITING = frozenset({Reason.LATE, Reason.LEADERLESS})
"""The reasons that a job gets if it waits too long for a thread."""
_FAILURES = frozenset({Reason.FAILING, Reason.FAILED, Reason.RETRYING})


class Each(NamedTuple):
    """How the entries of one `each` are doing together.

    Attributes:
        name: such as `shop/report`.
        paused: whether the source's job is paused, which holds every entry.
        running: whether any entry is running.
        many_fail: whether at least a tenth of the entries fail.
    """

    name: str
    paused: bool = False
    running: bool = False
    many_fail: bool = False


def is_manual(status: LeaseStatus) -> bool:
    """Return whether a job runs only when it is triggered."""
    return status.kind is JobKind.SCHEDULE and status.due is not None and status.due >= NEVER_MS / 1000


def is_source_job(status: LeaseStatus) -> bool:
    """Return whether this is the job of a source, and not an ordinary job that is called `_source`."""
    is_named_like_one = status.name.endswith(f"/{SOURCE_KEY}") and status.name != source_job_name(status.scheduler)
    return is_named_like_one and is_manual(status) and not status.retired


def summarize(source: LeaseStatus, entries: Sequence[LeaseStatus]) -> Each:
    """Return the state of an `each`, given the job of its source and all its entries."""
    failing = [entry for entry in entries if entry.failures.count and not entry.paused]
    return Each(
        source.name.removesuffix(f"/{SOURCE_KEY}"),
        paused=source.paused,
        running=any(entry.running for entry in entries),
        many_fail=are_many_failing(len(failing), len(entries)),
    )


def entry_verdict(
    status: LeaseStatus, now: float, evidence: Evidence, each: Each, *, named: bool
) -> tuple[Problem, ...]:
    """Return the problems of an entry, most severe first. `named` is whether the operator asked for this very entry."""
    if each.paused or evidence.orphaned:  # that concerns all entries, and one command ends it for all
        evidence = replace(evidence, advised_name=each.name)
    waits_for_thread = each.running and not status.leader and not evidence.orphaned
    problems = []
    for problem in verdict(status, now, evidence):
        if problem.reason in WAITING and waits_for_thread:
            problems += _long_wait(problem, now)
        elif problem.reason is Reason.FAILING and is_failure_excused(each, named=named):
            problems.append(replace(problem, reason=Reason.FAILED))
        elif problem.reason is Reason.NEWBORN and not named:
            continue  # the entry is new and not the store, because the source's job has a record
        else:
            problems.append(problem)
    return worst_first(problems)


def is_failure_excused(each: Each, *, named: bool) -> bool:
    """Return whether the failure of an entry is at most a warning."""
    return not each.many_fail and not named


def _long_wait(problem: Problem, now: float) -> list[Problem]:
    """Return the warning for an entry that waits behind its siblings, so that an overload still shows."""
    if problem.since is None or now - problem.since < LATE_AFTER_SECONDS:
        return []
    text = "It is due, and waits while other entries run. To shorten the wait, raise `threads` or add processes."
    return [replace(problem, reason=Reason.OVERDUE, text=text)]


def source_verdict(
    status: LeaseStatus,
    now: float,
    evidence: Evidence,
    outdated: Iterable[str],
    failing_entry: LeaseStatus | None = None,
) -> tuple[Problem, ...]:
    """Return the problems of a source's job, most severe first.

    Args:
        status, now, evidence: as for `verdict`.
        outdated: the processes that cannot follow the source.
        failing_entry: an entry whose failure this job reports, because entries have no metrics of their own.
    """
    each_name = status.name.removesuffix(f"/{SOURCE_KEY}")
    problems = [*verdict(status, now, replace(evidence, advised_name=each_name))]
    if processes := ", ".join(outdated):
        text = (
            f"The source fails, hangs or has too many entries in {processes}, so edits of the schedules may not "
            "apply. See the log."
        )
        problems.append(Problem(Reason.SOURCE, text, about=status.name))
    if failing_entry:
        its_problems = verdict(replace(failing_entry, paused=status.paused), now, Evidence(has_process=True))
        problems += [problem for problem in its_problems if problem.reason in _FAILURES]
    return worst_first(problems)
