"""The labels and detail lines of a group in `politics status`."""

from dataclasses import replace

import pytest

from politics.cli.output.status_view import render_status
from politics.health.status import LeaseState, Trigger
from politics.ops.status.row import ItemCounts
from politics.ops.status.summaries import detail_lines, process_lines
from politics.ops.status.wording import LastRun, last_run, state_label
from politics.peers.peer import Peer, parse
from politics.worker.history.runs import CRASH_ERROR
from tests.support.overview import HANDED_OVER, LOCK, NOON, idle_job, row, run

EIGHT_O_CLOCK_MS = int(NOON) * 1000


def with_lease(sample, **fields):
    polled = sample(NOON)
    return replace(polled, lease=replace(polled.lease, **fields))


def details(polled, wide=False):
    return "\n".join(detail_lines(polled, wide))


@pytest.mark.parametrize(
    ("fields", "expected"),
    [
        ({"trigger": Trigger()}, "trigger pending"),
        ({"trigger": Trigger(EIGHT_O_CLOCK_MS)}, "2027-01-15T08:00:00Z pending"),
        ({"canceled": True}, "cancel pending"),
        ({"retry_at": NOON + 5}, "retry pending"),
        ({"work_before_backfill": "ran", "tick_ms": EIGHT_O_CLOCK_MS}, "backfill of tick 2027-01-15T08:00:00Z"),
    ],
)
def test_operator_requests_and_retries_are_listed(fields, expected):
    assert expected in details(with_lease(row(), **fields))
    assert expected not in details(row()(NOON))


def test_only_the_wide_view_shows_the_last_and_the_next_tick():
    polled = idle_job("bill")(NOON)
    assert "tick" not in details(polled)
    assert "last tick: 2027-01-15T08:00:00Z" in details(polled, wide=True)
    assert "next tick: 2027-01-15T10:30:00Z" in details(polled, wide=True)


def heard_from(address, host, pid=1):
    return parse(Peer("mailer", f"{host}-{pid}", host, pid, "memcached:a").properties(), address)


def test_wide_view_shows_the_addresses_of_hosts_that_share_a_name():
    peers = (
        heard_from("192.0.2.1", "ubuntu"),
        heard_from("192.0.2.2", "ubuntu"),
        heard_from("", "ubuntu", pid=2),  # found only through the store
        heard_from("192.0.2.3", "web"),
        heard_from("192.0.2.3", "web", pid=2),
    )
    expected = ["ubuntu:1 (192.0.2.1)", "ubuntu:1 (192.0.2.2)", "ubuntu:2", "web:1", "web:2"]
    group = row(members=peers)(NOON)
    job = row(processes=peers)(NOON)
    assert [line.partition(" standby")[0] for line in detail_lines(group, wide=True)] == expected
    assert [line.partition(" idle")[0] for line in process_lines([job], wide=True)] == expected
    assert "192.0.2" not in "".join([*detail_lines(group, wide=False), *process_lines([job], wide=False)])


def test_crash_is_shown_until_a_run_after_its_rerun():
    runs = [run(NOON - 20), run(NOON - 30, "interrupted", error=CRASH_ERROR)]
    assert "web2:1 crashed" in details(row(runs=runs)(NOON))
    assert "crashed" not in details(row(runs=[run(NOON - 10), *runs])(NOON))


def test_buckets_are_listed_by_number_also_for_a_worker_that_was_not_discovered():
    lines = details(row(items=ItemCounts(9, 2, {"web:1": [3], "db:2": [4, 5]}))(NOON))
    assert "web:1 leader, on bucket 3" in lines
    assert "db:2 works, on bucket 4, 5" in lines


def test_feed_shows_its_error_and_only_counts_its_items():
    items = ItemCounts(None, 2, {"db:2": [4, 5]}, is_feed=True)
    lines = render_status([row(items=items, feed_error="the source has failed")(NOON)]).plain
    assert lines.count("the source has failed") == 1
    assert "on 2 items" in lines


def test_group_known_only_from_announcements_is_labelled_without_a_store():
    assert state_label(row(announced=True, store_error="refused")(NOON)) == "no store"


def test_record_from_a_backup_is_labelled_as_restored():
    assert state_label(with_lease(row(**HANDED_OVER), state=LeaseState.RESTORED, work="done")) == "restored"


def test_last_run_of_a_lock_without_a_history_is_its_recorded_success():
    polled = with_lease(row(**LOCK | HANDED_OVER), succeeded=NOON - 60)
    assert last_run(polled) == LastRun("done", NOON - 60)
