"""When the chaos run and the benchmark count a backlog as cleared."""

import pytest

from tests.support.arrivals import Response, start_of_streak


@pytest.mark.parametrize(
    ("backlogs", "failed", "expected"),
    [
        pytest.param([9, 7, 5, 2, 2, 2], (), 2, id="it shrinks"),
        pytest.param([4, 5, 6, 7, 8, 9], (), None, id="it grows"),
        pytest.param([5, 5, 6, 5, 5, 6], (), None, id="it keeps returning"),
        pytest.param([0, 0, 0, 0, 0, 0], (2, 4), None, id="requests keep failing"),
        pytest.param([0, 0, 0, 0, 0, 0], (2,), 3, id="requests stop failing"),
    ],
)
def test_backlog_has_cleared_once_enough_requests_in_a_row_are_served(backlogs, failed, expected):
    responses = [Response(at, at not in failed, backlog) for at, backlog in enumerate(backlogs)]
    first = start_of_streak(responses, length=3, max_backlog=5)
    assert (first and first.at) == expected
