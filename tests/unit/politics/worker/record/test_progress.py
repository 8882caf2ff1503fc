"""The rules that say where a resumable job continues, and the stored form of its progress."""

import json

import pytest
from hypothesis import given
from hypothesis import strategies as st

from politics.worker.record.attempts import Attempts
from politics.worker.record.failures import MANY_INTERRUPTIONS, Failures
from politics.worker.record.progress import (
    ItemProgress,
    RunName,
    keeps_being_interrupted,
    progress_field,
    progress_to_continue,
    read_progress,
)

RUN = RunName(7, 1000)
FIELD = [7, 1000, "c", 3, 5]


@pytest.mark.parametrize("progress", [ItemProgress("c", 3, 5), ItemProgress([1, "a"], 1, 2, interruptions=4)])
def test_progress_survives_the_store(progress):
    assert read_progress(json.loads(json.dumps(progress_field(RUN, progress))), RUN) == progress


def test_elements_of_a_later_release_are_ignored():
    assert read_progress([*FIELD, 2, "new"], RUN) == ItemProgress("c", 3, 5, interruptions=2)
    assert read_progress([*FIELD, "new"], RUN) == ItemProgress("c", 3, 5)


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


@pytest.mark.parametrize(
    ("keys", "passed"),
    [
        ("abcde", 3),
        ("abccde", 4),
        ("cde", 1),
        ("de", 0),
        ("ade", 1),
        ("", 0),
        ("ABCDE", None),
        ("vwxyz", None),
        ("abdef", None),
        ([1, 2, 3, 4, 5], None),
    ],
)
def test_rerun_continues_unless_the_keys_have_changed(keys, passed):
    assert count_passed(list(keys), ItemProgress("c", 3, 5)) == passed


def test_long_key_is_found_by_its_digest():
    keys = [letter * 500 for letter in "abc"]
    earlier = ItemProgress(stored_key(keys[1]), 2, 3)
    assert len(json.dumps(earlier.key)) <= MAX_KEY_BYTES
    assert count_passed(keys, earlier) == 2
    assert count_passed(keys[::2], earlier) is None


@given(st.sets(st.integers(0, 30), min_size=2), st.sets(st.integers(0, 30)), st.data())
def test_unfinished_item_that_stays_in_the_source_is_never_passed(before, after, data):
    keys = sorted(before)
    done = data.draw(st.integers(1, len(keys) - 1))
    passed = count_passed(sorted(after), ItemProgress(keys[done - 1], done, len(keys)))
    assert after.intersection(keys[done:]) <= set(sorted(after)[passed or 0 :])


def test_only_interruptions_since_the_last_item_count():
    count = MANY_INTERRUPTIONS + 1
    assert keeps_being_interrupted(count, None)
    assert keeps_being_interrupted(count, ItemProgress("c", 3, 5, interruptions=1))
    assert not keeps_being_interrupted(count, ItemProgress("c", 3, 5, interruptions=2))
