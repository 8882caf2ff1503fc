"""The run history opens intact, also after an earlier release has added its runs to ours."""

import json
import re

import pytest

from politics import Scheduler, run_history
from politics.worker.history.reader import read_histories
from politics.worker.history.retention import MAX_RUNS
from politics.worker.history.runs import to_unix_ms
from tests.released import releases_from, run_released, written_since
from tests.support.samples import DATA, check_history, fill, load_sample

NAME = "shop/send"
SAMPLE_SECONDS = 150.5
OLD_SCHEDULER = """
import json, sys
from politics import Scheduler, run_history
from politics.testing import Rehearsal

with Rehearsal() as test:
    test.clock.advance(float(sys.argv[2]))
    register = test.store.link()
    for key, data in json.loads(sys.argv[1]).items():
        register.swap(key, bytes.fromhex(data), None)
    assert [run.outcome for run in run_history("shop/send")].count("failed") == 5
    jobs = Scheduler("shop")
    jobs.every(1, name="send")(lambda: None)
    with jobs:
        test.clock.advance(0.6)
    print(json.dumps({key: cell.data.hex() for key, cell in test.store.cells.items()}))
"""
"""Continues the sample. If it starts late it also records a skip, for which it rewrites every row."""


@written_since("0.3.0")
def test_run_history(store, release):
    check_history(store)
    has_line = release in releases_from("2.2.0")
    assert {(bool(run.where), run.item) for run in run_history("retried", store=store)} == {(has_line, None)}


def history_in(register):
    return read_histories(register, [NAME])[NAME]


def failures(history):
    return [run for run in history.runs if run.outcome == "failed"]


def test_kept_failures_have_their_line(fake_store):
    history = history_in(load_sample(fake_store, "2.2.0", "kept_failures"))
    assert len(history.runs) == MAX_RUNS
    assert [run.tick.second for run in failures(history)] == [5, 4, 3, 2, 1]
    assert all(re.fullmatch(r"write\.py:\d+ in send", run.where) for run in failures(history))
    assert history.failures_since_ms < to_unix_ms(history.runs[-1].started) < history.runs_since_ms


@pytest.mark.parametrize("late", [0, 10], ids=["prepends", "rewrites"])
def test_release_2_1_appends_and_the_failure_that_it_drops_is_admitted(fake_store, fake_clock, tmp_path, late):
    sample = (DATA / "2.2.0" / "kept_failures.json").read_text()
    cells = json.loads(run_released("2.1.0", OLD_SCHEDULER, sample, str(SAMPLE_SECONDS + late), folder=tmp_path))
    fake_clock.advance(SAMPLE_SECONDS + late + 0.6)
    register = fill(fake_store, cells)
    theirs = history_in(register)
    kept = failures(theirs)
    assert (theirs.runs[0].outcome, theirs.runs[0].tick.second) == ("done", 31 + late)
    assert 0 < len(kept) < 5
    assert {run.where is None for run in kept} == {late > 0}
    assert theirs.failures_since_ms == to_unix_ms(kept[-1].started)

    jobs = Scheduler("shop")
    jobs.every(1, name="send")(lambda: None)
    with jobs:
        fake_clock.advance(10)
    ours = history_in(register)
    assert ours.runs[0].tick > theirs.runs[0].tick
    assert (failures(ours), ours.failures_since_ms) == (kept, theirs.failures_since_ms)
