"""The rules that say where a resumable job continues, and the stored form of its progress."""

import json
from dataclasses import replace

import pytest

from election.record import Record, State, decode
from politics.worker.cron.state import FAILED, MAX_SKIP_ENTRIES, RUNNING, SKIPPED, Skip, Tick
from politics.worker.record.attempts import Attempts
from politics.worker.record.failures import MANY_INTERRUPTIONS, Cause, Failures
from politics.worker.record.progress import (
    ItemProgress,
    RunName,
    keeps_being_interrupted,
    progress_field,
    progress_to_continue,
    read_progress,
)
from politics.worker.record.run_age import RUN_AGE
from politics.worker.resuming.keys import MAX_KEY_BYTES

RUN = RunName(7, 1000)
FIELD = [7, 1000, "c", 3, 5]


@pytest.mark.parametrize("progress", [ItemProgress("c", 3, 5), ItemProgress([1, "a"], 1, 2, 4, 2, 99)])
def test_progress_survives_the_store(progress):
    assert read_progress(json.loads(json.dumps(progress_field(RUN, progress))), RUN) == progress


def test_elements_of_a_later_release_are_ignored():
    assert read_progress([*FIELD, 2, "new"], RUN) == ItemProgress("c", 3, 5, interruptions=2)
    assert read_progress([*FIELD, "new"], RUN) == ItemProgress("c", 3, 5)
    assert read_progress([*FIELD, 1, 2, 3, 4], RUN) == ItemProgress("c", 3, 5, 1, 2, 3)


@pytest.mark.parametrize(
    "field",
    [
        None, "text", {}, [], FIELD[:4], [8, *FIELD[1:]], [7, 0, *FIELD[2:]], [7, 1000, "c", 0, 5],
        [7, 1000, "c", 6, 5], [7, 1000, "c", "3", 5], [7, 1000, "c", 3, 10**400],
    ],
)  # fmt: skip
def test_invalid_field_or_that_of_another_run_is_no_progress(field):
    assert read_progress(field, RUN) is None


@pytest.mark.parametrize(
    ("attempts", "failures", "continues"),
    [
        (Attempts(), Failures(), False),
        (Attempts(), Failures(count=2), False),
        (Attempts(), Failures(interruptions=1), True),
        (Attempts(crashes=1), Failures(), True),
        (Attempts(errors=1), Failures(count=1), True),
        (Attempts(retries=1), Failures(count=1), True),
    ],
)
def test_only_a_rerun_or_a_retry_continues(attempts, failures, continues):
    assert progress_to_continue(FIELD, RUN, attempts, failures) == (ItemProgress("c", 3, 5) if continues else None)


def test_only_interruptions_since_the_last_item_count():
    count = MANY_INTERRUPTIONS + 1
    assert keeps_being_interrupted(count, None)
    assert keeps_being_interrupted(count, ItemProgress("c", 3, 5, interruptions=1))
    assert not keeps_being_interrupted(count, ItemProgress("c", 3, 5, interruptions=2))


@pytest.mark.parametrize("work", [RUNNING, FAILED, SKIPPED])
def test_largest_record_keeps_its_progress(work):
    """A record that is too long drops the progress, so a retry would start from the top."""
    now = 4_000_000_000_000
    skips = (Skip(now, 99_999, "interrupted"),) * MAX_SKIP_ENTRIES
    failures = Failures(99_999, interruptions=99, dropped=99).after("x" * 200, Cause.EXIT)
    tick = Tick(now, work, now + 1, now + 2, "3f9a01c2", (), now + 3, now + 4, failures, succeeded=now - 3, owner=40)
    tick = replace(tick, broken=now - 1, covered=now - 2, continues=now - 1)
    if work != SKIPPED:
        attempts = Attempts(crashes=4, retries=9999, retry_ms=0 if work == RUNNING else now, timeouts=99)
        tick = replace(tick, attempts=attempts, backfill=now - 1, latest=FAILED)
    notes = [tick.note() | ({RUN_AGE: 99_999} if work == RUNNING else {})]
    if work != FAILED:  # only a first attempt, or a skip, is written with the ticks that were missed before it
        notes.append(replace(tick, skipped=skips, attempts=Attempts(), through=0).note())
    orders = {"paused": now // 1000, "cancel": now, "trigger": ["3f9a01c2", now, now]}
    progress = ItemProgress("k" * (MAX_KEY_BYTES - 2), 9_999_999, 9_999_999, 99, 9999, 2**32 - 1)
    field = progress_field(RunName(now, now), progress)
    record = Record(now, "f" * 32, 99_999, 90_000, State.HELD, "h" * 64, 4_194_304, now, orders=orders, progress=field)
    for note in notes:
        assert decode("job", replace(record, note=note, store="g" * 40).encode()).progress == field
