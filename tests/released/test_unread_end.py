"""A sample of the format that is new in 1.2.0 opens intact. `data/1.2.0/write.py` shows what it contains."""

import pytest

from election import look
from election.clock import SystemClock
from election.testing import FaultyStore
from politics import feed, items
from politics.sharing.feeds.position import END_NOT_READ
from politics.sharing.feeds.state import FeedState
from tests.released import releases_from
from tests.support.feeds import drained
from tests.support.samples import TTL, load_sample


@pytest.mark.parametrize("release", releases_from("1.2.0"))
def test_feed_whose_end_was_not_read_resumes(release):
    register = load_sample(FaultyStore(SystemClock()), release, "unread_end")
    assert FeedState.of(look(register, "numbers")).newest.length == END_NOT_READ
    with feed("numbers", lambda: iter(range(10)), store=register, lease_ttl=TTL) as batch:
        assert sorted(drained(items(batch))) == [4, 5, 6, 7, 8, 9]
