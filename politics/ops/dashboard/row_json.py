"""Serializes what one poll says about a group, for its row on the dashboard. Pure."""

from typing import Any

from politics.health.status import JobKind, LeaseState, LeaseStatus
from politics.health.verdict import Reason
from politics.ops.status.folding import folded_label
from politics.ops.status.incidents import rounded
from politics.ops.status.row import NO_LEADER, UNSUCCESSFUL, Row
from politics.ops.status.summaries import detail_lines, process_lines, process_notes
from politics.ops.status.wording import (
    handover_warning,
    is_handing_over,
    iso_tick,
    iso_time,
    progress_label,
    recorded_outcome,
    state_label,
)


def row_json(row: Row) -> dict[str, Any]:
    """Return the keys that need no earlier poll. `GroupHistory.to_json` adds the others."""
    lease = row.lease
    state = lease_state(row)
    following = iso_tick(lease.next_tick_ms) if lease.kind is JobKind.SCHEDULE else rounded(lease.next_run)
    work = "interrupted" if state == "no leader" and lease.unfinished else recorded_outcome(lease)
    return {
        "state": state,
        "label": "waiting" if awaits_successor(row) else state_label(row),
        "leader": str(lease.leader) if lease.leader else None,
        "slot": lease.iteration,
        "run": _run_to_cancel(row),
        "term": _term_of_run(row),
        "lock": lease.kind is JobKind.LOCK and not row.members,
        "ran": iso_time(lease.succeeded) if lease.kind is JobKind.LOCK else None,
        "tick": iso_tick(lease.tick_ms),
        "work": work,
        "started": rounded(lease.started) if lease.running else None,
        "next": None if state == "no leader" else following,
        "scheduled": lease.kind is JobKind.SCHEDULE,
        "paused": lease.paused,
        "shards": len(row.shards) or None,
        "owners": len(row.ownership.owners) if row.ownership else None,
        "scheduler": row.scheduler or None,
        "processes": _processes_json(row),
        "stopped": row.stopped,
        "pending": _pending_label(lease),
        "lines": [*detail_lines(row, wide=False), *process_lines([row], wide=False)],
        "feed_error": row.feed_error,
        "progress": _progress_json(lease),
        "item": row.stopped_at_item,
        "position": stopped_position(lease),
        "can_retry": _can_retry(row),
        "is_being_retried": lease.failed_attempts > 0,
        "handover_warning": handover_warning(lease),
        "due": None if row.unused else rounded(lease.next_run),
        **_each_json(row),
    }


def awaits_successor(row: Row) -> bool:
    """Return whether a long-running job has stopped too recently to be reported, because it may only be restarting."""
    has_stopped = row.lease.long_running and row.lease.state is LeaseState.OPEN
    return has_stopped and not row.unused and not row.reasons & NO_LEADER


def lease_state(row: Row) -> str:
    """Return the state of a group's lease, as a JSON value for the dashboard."""
    by_reason = {
        Reason.STORE: "unreachable",
        Reason.UNREADABLE: "unreadable",
        Reason.ELSEWHERE: "elsewhere",
        Reason.STOPPED: "no leader",
        Reason.LEADERLESS: "no leader",
        Reason.NEWBORN: "unknown" if row.is_unknown and not row.members else "new",
    }
    for problem in row.problems:
        if problem.reason in by_reason:
            return by_reason[problem.reason]
    if row.unused and (row.lease.has_runs or row.shards):
        return "not in use"
    if row.shards:
        return "sharded"
    if row.lease.leader:
        return "led"
    return "handing over" if is_handing_over(row) or awaits_successor(row) else "free"


def stopped_position(lease: LeaseStatus) -> str | None:
    """Return how far the last run got, such as `30/100`, if it has stopped halfway. A new run would discard that."""
    if lease.progress is None or lease.unfinished:
        return None
    return f"{lease.progress.done}/{lease.progress.total}"


def _can_retry(row: Row) -> bool:
    """Return whether to offer a retry. Without progress, that repeats a failed or canceled run from the top."""
    lease = row.lease
    has_run_coming = lease.unfinished or lease.trigger is not None
    divides_its_runs = row.items is not None
    has_failed = lease.has_runs and not row.reasons.isdisjoint(UNSUCCESSFUL) and not lease.hook_error
    return lease.can_be_finished or (has_failed and not has_run_coming and not divides_its_runs)


def _pending_label(lease: LeaseStatus) -> str:
    """Return what an operator has ordered, if that has not happened yet."""
    if lease.canceled and lease.unfinished:
        return "cancel pending"
    if lease.trigger is None:
        return "retry held" if lease.has_held_retry else ""
    if lease.trigger.is_retry:
        return "retry requested"
    return "trigger pending" if lease.trigger.backfill is None else "backfill pending"


def _term_of_run(row: Row) -> str | None:
    """Return the fencing token if the leader leads for one run only, as a `Scheduler` does. Otherwise return None."""
    lease = row.lease
    is_anonymous = lease.kind is JobKind.SCHEDULE and not lease.announces and not row.members  # it may be a `Scheduler`
    leads_for_one_run = bool(row.scheduler) or (is_anonymous and lease.unfinished)
    return str(lease.fence) if lease.leader and leads_for_one_run else None


def _run_to_cancel(row: Row) -> str | None:
    """Return the ID of the run that is in progress, or waits for a rerun or a retry. None if it cannot be canceled."""
    lease = row.lease
    is_unfinished = lease.unfinished or lease.retry_at is not None
    if not is_unfinished or lease.canceled or row.items is not None:
        return None
    return str(lease.run_id)


def _processes_json(row: Row) -> list[dict[str, Any]]:
    """Return the processes of a job's scheduler, or else the group's members."""
    return [
        {
            "host": peer.host,
            "pid": peer.pid,
            "leads": peer.leads,
            "notes": [*process_notes([row], index)] if row.processes else [],
        }
        for index, peer in enumerate(row.processes or row.members)
    ]


def _progress_json(lease: LeaseStatus) -> dict[str, Any] | None:
    if lease.progress is None:
        return None
    return {"done": lease.progress.done, "total": lease.progress.total, "text": progress_label(lease)}


def _each_json(row: Row) -> dict[str, Any]:
    """Return the keys that only the jobs of `Scheduler.each` have."""
    if row.each is None:
        return {}
    if row.is_source:
        return {"source_of": row.each.name, "folded_entries": folded_label(row)}
    return {"entry_of": row.each.name, "folded": row.folded}
