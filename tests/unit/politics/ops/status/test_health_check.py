"""The result of `politics status --check` for a single poll."""

import math
from dataclasses import replace
from typing import Any

import pytest

from election.record import State
from politics.cli.output.status_json import json_row
from politics.cli.output.status_view import render_status
from politics.health.verdict import HUNG_AFTER_SECONDS, LATE_AFTER_SECONDS, UNUSED_AFTER_SECONDS
from politics.ops.dashboard.timeline import History
from politics.ops.status.health_check import (
    MAX_REPORTED_PROBLEMS,
    Status,
    check_problems,
    check_recent_runs,
    format_result,
    own_groups,
)
from politics.peers.obstacles import Obstacles
from politics.peers.peer import Peer, SchedulerPeer
from politics.worker.record.failures import Failures
from politics.worker.record.slots import Slot, merge, next_turn, read_note
from tests.support.overview import HANDED_OVER, LOCK, NOON, Sample, idle_job, row, shards, silent, two_stores

FREE = HANDED_OVER
DEAD: dict[str, Any] = {"members": ()}
NEXT = 9000
"""When the next tick of an `idle_job` is due."""
ALIVE: dict[str, Any] = {"scheduler": "shop", "processes": (SchedulerPeer("shop/", "a", "web", 1),)}
CONTINUOUS: dict[str, Any] = {"note": {"continuous": True}, "members": ()}


def check(*samples: Sample, after: float = 1.0, named: bool = True) -> tuple[Status, str]:
    """Check the rows `after` seconds past noon, and assert that the dashboard and the JSON show the same problems."""
    rows, history = [replace(sample(NOON + after), required=named) for sample in samples], History()
    history.update(rows, NOON + after)
    texts = sorted(problem.text for each in rows for problem in each.problems)
    assert sorted(each["text"] for each in history.to_json(NOON + after)["wrong"]) == texts
    assert sorted(problem["text"] for each in rows for problem in json_row(each)["problems"]) == texts
    return check_problems(rows)


@pytest.mark.parametrize(
    ("ago", "status", "text"),
    [
        (1800, "OK", "The last successful run started at 2027-01-15T07:30:00Z."),
        (5400, "CRITICAL", "The last successful run started at 2027-01-15T06:30:00Z."),
        (None, "CRITICAL", "No run has succeeded."),
    ],
)
def test_ran_within_checks_the_last_successful_run(ago: int | None, status: str, text: str) -> None:
    ran = LOCK | ({"ran_ms": round(1000 * (NOON - ago))} if ago else {})
    found, fine = row("report", **ran, state=State.OPEN)(NOON), row("sync", ok_ms=round(1000 * NOON))(NOON)
    verdict = check_recent_runs([found], 3600.0)
    assert verdict == (Status[status], f"report: {text}")
    if status == "CRITICAL":
        assert check_recent_runs([row("report", **ran)(NOON)], 3600.0)[1] == f"report: {text} A run is in progress."
        lost = row("lost", None)(NOON)
        assert check_recent_runs([fine, lost], 3600.0)[0] is Status.UNKNOWN
        assert check_recent_runs([fine, lost, found], 3600.0) == verdict


@pytest.mark.parametrize(("failures", "status"), [(0, Status.OK), (3, Status.CRITICAL)])
def test_ran_within_rejects_a_continuous_job_that_keeps_failing(failures: int, status: Status) -> None:
    for sample in (row(**CONTINUOUS, failures=failures), shards("mailer", State.HELD, failures=failures)):
        assert check_recent_runs([sample(NOON)], 3600.0)[0] is status


@pytest.mark.parametrize(
    ("failures", "period", "status"), [(1, 10.0, Status.OK), (2, 10.0, Status.WARNING), (2, 3600.0, Status.OK)]
)
def test_only_a_short_period_warns_of_a_second_failure(failures: int, period: float, status: Status) -> None:
    assert check_recent_runs([row(**CONTINUOUS, failures=failures)(NOON)], period)[0] is status


@pytest.mark.parametrize(
    ("found", "after", "status", "text"),
    [
        (row(), 1, "OK", "mailer: web:1 is the leader."),
        (row(**DEAD), 60, "CRITICAL", "mailer: No leader: web:1"),
        (row(**DEAD), UNUSED_AFTER_SECONDS + 60, "CRITICAL", "mailer: No leader: web:1"),
        (row(**FREE), 60, "CRITICAL", "mailer: No leader: the last leader released the lease"),
        (row(**FREE | LOCK), 60, "CRITICAL", "mailer: No leader: the last leader released the lease"),
        (row(pid=None), 1, "CRITICAL", "mailer: No leader yet"),
        (row(pid=None, members=()), 1, "CRITICAL", "mailer: Not found"),
        (silent(), 1, "CRITICAL", "The store is unreachable: memcached at a:11211 did not answer"),
        (row(members=two_stores()), 1, "CRITICAL", "mailer: Its members use different stores"),
        (row(elsewhere=True, **FREE), 1, "CRITICAL", "mailer: Its members use a different store"),
        (row(failures=1), 1, "OK", "mailer: web:1 is the leader."),
        (row(failures=1, work="done"), 1, "WARNING", "mailer: The last run failed."),
        (row(failures=3), 1, "CRITICAL", "mailer: The job has failed 3 attempts in a row."),
        (row(failures=1, error="E: no", work="done"), 1, "WARNING", "mailer: The last run failed: E: no"),
        (row(interruptions=3), 1, "OK", "mailer: web:1 is the leader."),
        (row(interruptions=4), 1, "WARNING", "mailer: The job has been interrupted 4 times"),
        (idle_job("mailer", work="skipped", dropped=2), 1, "WARNING", "mailer: 2 ticks were skipped"),
        (idle_job("mailer", work="failed", failures=1), 1, "WARNING", "mailer: The last run failed."),
        (idle_job("mailer"), NEXT - 1, "OK", "mailer: the next tick is due at 2027-01-15T10:30:00Z."),
        (
            idle_job("mailer"),
            NEXT + 60,
            "CRITICAL",
            "mailer: No leader: the last leader released the lease, and no process has taken it.",
        ),
        (idle_job("mailer", due=round(NOON + NEXT + 600) * 1000), NEXT + 60, "OK", "mailer: the next tick is due at"),
        (idle_job("mailer", **ALIVE, failures=1), NEXT + 30, "WARNING", "mailer: The last run failed."),
        (idle_job("mailer", **ALIVE), NEXT + 90, "CRITICAL", "mailer: The next tick is due, but"),
        (idle_job("mailer", paused=True), NEXT + 90, "WARNING", "mailer: Paused"),
        (row(**CONTINUOUS, state=State.OPEN, failures=3), 30, "CRITICAL", "mailer: The job has failed 3 attempts"),
        (row(**CONTINUOUS, state=State.OPEN, failures=3), 90, "CRITICAL", "mailer: No leader"),
        (shards("mailer", State.HELD, State.HELD, failures=3), 1, "CRITICAL", "mailer: Shard 0 (also 1): The job has"),
        (row(paused=True), 1, "WARNING", "mailer: Paused: scheduled runs are skipped."),
        (row(paused=True, **DEAD), 60, "CRITICAL", "mailer: No leader: web:1 stopped responding"),
        (row(paused=True, **FREE), 60, "CRITICAL", "mailer: No leader"),
        (
            row(paused=int(NOON) - 7 * 86400),
            1,
            "WARNING",
            "mailer: Paused since 2027-01-08T08:00:00Z",
        ),
    ],
)
def test_named_group_needs_a_leader_and_a_healthy_job(found: Sample, after: float, status: str, text: str) -> None:
    assert check(found, after=after)[0] is Status[status]
    assert check(found, after=after)[1].startswith(text)


def test_only_a_released_lock_is_pointed_to_ran_within() -> None:
    assert "--ran-within" in check(row(**FREE | LOCK), after=60)[1]
    assert "--ran-within" not in check(row(**DEAD | LOCK), after=60)[1]
    assert "--ran-within" not in check(row(**FREE), after=60)[1]


@pytest.mark.parametrize("what", ["iteration", "tick"])
def test_late_job_escalates_from_warning_to_critical(what: str) -> None:
    """There is a grace period for clock skew, and a paused group is never late."""

    def at(after: float, work: str, **more: Any) -> tuple[Status, str]:
        tick = {"tick": round(NOON) * 1000, "next": round(NOON + 60) * 1000}
        if what == "tick":
            more["note"], work = tick, work.replace("done", "ran")
        return check(row(sign=NOON + 60 + after, work=work, **more), after=60 + after)

    text = f"mailer: The job is still running although the next {what} is due. It may be hung."
    assert [at(after, "running")[0] for after in (-1, LATE_AFTER_SECONDS - 1)] == [Status.OK] * 2
    assert at(LATE_AFTER_SECONDS + 1, "running") == (Status.WARNING, text)
    advice = "To stop it, run `politics cancel mailer`."
    assert at(HUNG_AFTER_SECONDS + 1, "running") == (Status.CRITICAL, f"{text} Since 2027-01-15T08:01:00Z. {advice}")
    assert at(LATE_AFTER_SECONDS + 1, "done") == (
        Status.CRITICAL,
        f"mailer: The next {what} is due, but the job has not started. "
        "See the workers' logs, and restart any that is blocked.",
    )
    assert at(LATE_AFTER_SECONDS + 1, "done", paused=True)[0] is Status.WARNING


def test_worst_incident_comes_first_and_the_list_is_truncated() -> None:
    status, text = check(row("a", paused=True), row("b"), row("c", **DEAD), after=5 * 60)
    assert status is Status.CRITICAL
    assert text.index("c: No leader") < text.index("a: Paused")
    failing = row("a", failures=3, error="OSError: disk full", work="done")
    assert ": OSError: disk full. Run `politics pause a` " in check(failing, row("b", paused=True))[1]
    many = [row(f"group {number}", paused=True) for number in range(MAX_REPORTED_PROBLEMS + 3)]
    assert check(*many)[1].endswith(" And 3 more.")
    assert check(row("a"), row("b")) == (Status.OK, "2 groups are healthy.")


def test_unnamed_locks_and_abandoned_groups_need_no_leader() -> None:
    assert check(row(**FREE | LOCK), after=60, named=False) == (Status.OK, "mailer: free.")
    assert check(row(**FREE), after=UNUSED_AFTER_SECONDS + 60, named=False)[0] is Status.WARNING
    assert check(row(**FREE), after=60, named=False)[0] is Status.CRITICAL
    assert check()[0] is Status.UNKNOWN


def test_unnamed_groups_on_other_stores_are_skipped_unless_split() -> None:
    others = row("theirs", pid=None, elsewhere=True)
    both = row("both", members=two_stores(), elsewhere=True)
    assert [each.group for each in own_groups([row()(NOON), others(NOON), both(NOON)])] == ["mailer", "both"]


def test_group_name_cannot_inject_performance_data() -> None:
    assert format_result(Status.OK, "a|b=1: free.") == "OK - a/b=1: free."


def test_status_shows_the_same_problems() -> None:
    found = row(failures=4, **DEAD)(NOON + 60)
    shown = render_status([found]).plain
    assert [problem.text.removesuffix(".") in shown for problem in found.problems] == [True, True]


def test_consecutive_failures_are_counted_across_leaders() -> None:
    failures = Failures(1, "OSError").after("ValueError: no\nmore")
    note = Slot(7, 60.0, done=True, failures=failures).note(0.0)
    known = read_note(note, 0.0, 60.0)
    assert known
    assert next_turn(known, 60.0, 61.0, rerun=True).slot.failures == Failures(2, "ValueError: no")
    begun = Slot(7, 60.0, failures=Failures(1))
    assert [merge(*pair).failures for pair in ((known, begun), (begun, known))] == [failures] * 2  # type: ignore[union-attr]
    for forged in ("2", -1, True, 2**60, None, math.inf):
        assert read_note({**note, "failures": forged}, 0.0, 60.0).failures == Failures()  # type: ignore[union-attr]


@pytest.mark.parametrize(
    "sample", [row(ok_ms=round(1000 * NOON)), row(pid=None), row(**CONTINUOUS), shards("mailer", State.HELD)]
)
def test_ran_within_reports_a_split_brain(sample: Sample) -> None:
    assert check_recent_runs([sample(NOON)], 3600.0)[0] is not Status.CRITICAL
    assert check_recent_runs([replace(sample(NOON), members=two_stores())], 3600.0)[0] is Status.CRITICAL


def test_feed_that_stopped_with_an_error_fails_both_checks() -> None:
    feed = row(**CONTINUOUS, state=State.OPEN, feed_error="item 2 cannot be sent")
    for status, text in (check(feed, named=False), check_recent_runs([feed(NOON)], 3600.0)):
        assert status is Status.CRITICAL
        assert "item 2" in text


def test_member_of_an_older_release_without_a_store_does_not_excuse_a_free_lease() -> None:
    members = (Peer("mailer", "b", "db", 2),)
    assert check(idle_job("mailer", owner=6, members=members), after=60)[0] is Status.CRITICAL
    assert check(idle_job("mailer", owner=6, members=members, state=State.HELD))[0] is Status.OK


def test_record_overrules_a_leader_that_still_announces_an_outage() -> None:
    leader = Peer("mailer", "a", "web", 1, fence=7, _obstacles=Obstacles(store_down=True))
    assert check(row(members=(leader,)))[0] is Status.OK


@pytest.mark.parametrize(
    ("sample", "commands"),
    [
        (idle_job("shop/a|b", paused=True, **ALIVE), ["politics resume NAME", "politics status shop"]),
        (idle_job("shop/a b", paused=True, **ALIVE), ["politics resume 'shop/a b'"]),
        (row("o'brien|7", **FREE | DEAD), ["politics forget NAME", "politics status"]),
    ],
    ids=["job", "no bar", "worker"],
)
def test_advised_command_never_has_an_altered_name(sample: Sample, commands: list[str]) -> None:
    line = format_result(*check(sample, after=60))
    assert line.split("`")[1::2] == commands
