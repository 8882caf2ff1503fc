"""The progress that APScheduler's leaders share through the lease metadata."""

import json
from datetime import UTC, datetime, timedelta

import pytest

from politics.integrations.apscheduler_runs import MAX_JOB_STORES, RunProgress, election_delay

NOON = datetime(2026, 1, 1, 12, tzinfo=UTC)
NOON_MS = int(1000 * NOON.timestamp())
PROGRESS = (
    RunProgress().after_run(NOON).after_stored_run("default", "bill", NOON).with_next_run(NOON + timedelta(hours=1))
)


def test_successor_reads_what_the_leader_wrote():
    assert RunProgress().learn(json.loads(json.dumps(PROGRESS.note())), NOON_MS) == PROGRESS


@pytest.mark.parametrize(
    "note", [{}, RunProgress(NOON_MS - 1).note(), RunProgress(2 * NOON_MS).note(), {"submitted_ms": "1"}]
)
def test_record_that_is_empty_behind_or_far_ahead_is_ignored(note):
    assert PROGRESS.learn(note, NOON_MS) == PROGRESS


def test_record_with_only_a_submitted_time_keeps_the_rest():
    assert PROGRESS.learn({"submitted_ms": NOON_MS + 5}, NOON_MS) == RunProgress(
        NOON_MS + 5, PROGRESS.next_ms, PROGRESS.last_stored
    )


@pytest.mark.parametrize("junk", ["soon", 1.5, {"a": 1}, [[1, 2], None, ["a", 2, 3]]])
def test_malformed_fields_are_dropped(junk):
    assert RunProgress().learn({"submitted_ms": 5, "next_ms": junk, "last_stored": junk}, NOON_MS) == RunProgress(5)


def test_record_keeps_only_the_most_recent_job_stores():
    progress = RunProgress()
    for alias in range(50):
        progress = progress.after_stored_run(str(alias), "bill", NOON)
    assert len(progress.last_stored) == MAX_JOB_STORES
    assert progress.after_stored_run("49", "bill", NOON) == progress


@pytest.mark.parametrize(("waited", "excused"), [(11, 11), (3600, 20), (-5, 0)])
def test_election_delay_is_bounded(waited, excused):
    assert election_delay(NOON, NOON + timedelta(seconds=waited), limit=20) == excused
