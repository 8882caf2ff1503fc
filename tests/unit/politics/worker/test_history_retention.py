"""A full history keeps recent failures, and knows how far back it is complete."""

import random
import zlib
from dataclasses import replace

import pytest
from hypothesis import given
from hypothesis import strategies as st

from election.stores.memory import MemoryRegister
from politics.worker.history.cell import CELL_SIZES_BYTES, decode_history, encode_runs, history_key, prepend_run
from politics.worker.history.retention import KEEP_FAILURES_MS, MAX_RUNS, MIN_RUNS
from politics.worker.history.runs import add_run, to_unix_ms
from politics.worker.history.writer import MAX_BUFFERED, HistoryWriter, local_run
from tests.support.waiting import until

MINUTE_MS = 60_000
DAY_MS = 86_400_000


def series(*parts, period_ms=MINUTE_MS):
    """Return consecutive runs, oldest first. Each part is an outcome and how often it occurs."""
    outcomes = [outcome for outcome, count in parts for _ in range(count)]
    return [local_run(n * period_ms, 0.5, outcome, iteration=n, fence=7 * n) for n, outcome in enumerate(outcomes, 1)]


def stored(runs, data=b""):
    """Add runs one by one, as the writer does, and return the history."""
    for run in runs:
        if not (prepended := prepend_run(data, run)):
            history = decode_history(data)
            prepended = encode_runs(add_run(history.runs, run), history.failures_since_ms)
        data = prepended
    return decode_history(data)


def assert_complete_as_claimed(history, runs):
    for run in set(runs) - set(history.runs):
        assert to_unix_ms(run.started) < history.runs_since_ms
        assert run.outcome == "done" or to_unix_ms(run.started) < history.failures_since_ms


@pytest.mark.parametrize("outcome", ["failed", "interrupted"])
def test_failure_outlasts_later_successes(outcome):
    runs = series(("done", 5), (outcome, 1), ("done", 300))
    history = stored(runs)
    assert history.runs == [*runs[:-MAX_RUNS:-1], runs[5]]
    assert history.failures_since_ms < to_unix_ms(runs[0].started)
    assert history.runs_since_ms == to_unix_ms(history.runs[-2].started)


def test_nightly_job_keeps_its_last_runs_whatever_their_outcome():
    runs = series(("failed", 1), ("done", MAX_RUNS), period_ms=DAY_MS)
    history = stored(runs)
    assert history.runs == runs[:0:-1]
    assert history.failures_since_ms == to_unix_ms(runs[0].started) + 1


@given(
    st.lists(st.tuples(st.sampled_from(["done", "failed", "interrupted"]), st.integers(1, 70)), min_size=1, max_size=6),
    st.sampled_from([MINUTE_MS, DAY_MS // 20, DAY_MS]),
)
def test_newest_runs_and_failures_are_kept_and_nothing_is_dropped_silently(parts, period_ms):
    runs = series(*parts, period_ms=period_ms)
    history = stored(runs)
    newest_first = runs[::-1]
    week_ago_ms = to_unix_ms(runs[-1].started) - KEEP_FAILURES_MS
    failures = [run for run in newest_first if run.outcome != "done" and to_unix_ms(run.started) > week_ago_ms]
    assert len(history.runs) == min(len(runs), MAX_RUNS)
    assert history.runs[:MIN_RUNS] == newest_first[:MIN_RUNS]
    assert set(failures[: MAX_RUNS - MIN_RUNS]) <= set(history.runs)
    assert_complete_as_claimed(history, runs)


def test_runs_that_are_dropped_for_their_size_are_not_dropped_silently():
    rng = random.Random(0)
    runs = [
        replace(run, error=rng.randbytes(90).hex(), where=rng.randbytes(60).hex()) for run in series(("failed", 99))
    ]
    history = stored(runs)
    assert len(history.runs) < len(runs)
    assert_complete_as_claimed(history, runs)


def test_full_history_of_an_older_release_is_complete_only_since_its_oldest_run():
    *earlier, last = series(("done", MAX_RUNS + 1))
    data = zlib.compress(zlib.decompress(encode_runs(earlier[::-1]))).ljust(CELL_SIZES_BYTES[1], b"\0")
    assert stored([last], data).failures_since_ms == to_unix_ms(earlier[0].started)


@pytest.mark.parametrize("later", ["done", "failed"])
def test_writer_that_has_fallen_behind_drops_no_failure_silently(later):
    runs = series(("failed", 1), (later, 2 * MAX_BUFFERED))
    store = MemoryRegister()
    writer = HistoryWriter(store)
    for run in runs:
        writer.add("report", run)
    writer.close()
    history = decode_history(until(lambda: store.read(history_key("report"))).data)
    assert (runs[0] in history.runs) == (later == "done")
    assert_complete_as_claimed(history, runs)
