"""An unknown duration is never shown as a known one."""

import pytest

from politics.ops.status.wording import duration_label, last_run
from politics.worker.history.runs import ABANDONED_ERROR, CRASH_ERROR, GIVEN_UP_ERROR
from tests.support.overview import NOON, idle_job, run


@pytest.mark.parametrize(
    ("outcome", "error", "seconds", "label", "result"),
    [
        ("done", None, 0.0, "0 ms", "done in 0 ms"),
        ("failed", "OSError", 40.0, "40 s", "failed after 40 s"),
        ("interrupted", CRASH_ERROR, 40.0, "at least 40 s", "interrupted after at least 40 s"),
        ("interrupted", ABANDONED_ERROR, 40.0, "at least 40 s", "interrupted after at least 40 s"),
        ("interrupted", CRASH_ERROR, 0.002, "", "interrupted"),
        ("failed", GIVEN_UP_ERROR, 0.0, "", "failed"),
    ],
)
def test_duration_of_a_run(outcome, error, seconds, label, result):
    record = run(NOON, outcome, seconds, error=error)
    assert duration_label(record) == label
    assert last_run(idle_job("bill", runs=[record])(NOON)).result == result
