"""Samples of the formats that are new in 1.1.0 open intact. `data/1.1.0/write.py` shows what they contain."""

import pytest

from election import look
from election.clock import SystemClock
from election.testing import FaultyStore
from politics import Group, ShardWorker, feed, items
from politics.integrations.beat_record import Position
from politics.sharing.feeds.state import FeedState
from tests.released import releases_from
from tests.support.feeds import drained
from tests.support.samples import TTL, load_sample

pytestmark = pytest.mark.parametrize("release", releases_from("1.1.0"))


class Indexer(ShardWorker):
    group = "index"
    shards = 1

    def perform(self, shard, term):
        term.lost.wait()


def test_count_of_shard_crashes_continues(release, fake_store, fake_clock):
    register = load_sample(fake_store, release, "shard_crashes")
    owner = Indexer()
    owner.start()
    fake_clock.advance(30)
    assert owner.owned
    assert [problem.reason for problem in Group("index", store=register).status().problems] == ["failing"]


def test_feed_keeps_its_length_and_resumes(release):
    register = load_sample(FaultyStore(SystemClock()), release, "feed_length")
    assert FeedState.of(look(register, "numbers")).newest.length == 10
    with feed("numbers", lambda: list(range(10)), store=register, lease_ttl=TTL) as batch:
        assert sorted(drained(items(batch))) == [4, 5, 6, 7, 8, 9]


def test_beat_keeps_its_failure_beside_its_position(release):
    register = load_sample(FaultyStore(SystemClock()), release, "beat_failures")
    [lease] = Group("shop.beat", store=register).status().leases
    assert lease.failures.count == 1
    assert "cannot send" in lease.failures.error
    assert Position.read(look(register, "shop.beat").note)
