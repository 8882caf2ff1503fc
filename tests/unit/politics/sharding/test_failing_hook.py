"""A shard whose `on_assigned` raises on every worker."""

from collections import Counter

import pytest

from election import look
from politics import ShardWorker

BAD_SHARD = 3


class Indexer(ShardWorker):
    group = "index"
    shards = 8

    def __init__(self, starts):
        super().__init__()
        self.starts = starts
        self.is_broken = True

    def on_assigned(self, shard, term):
        if shard == BAD_SHARD and self.is_broken:
            raise OSError("no index")

    def perform(self, shard, term):
        self.starts[shard] += 1
        term.lost.wait()


@pytest.mark.parametrize("count", [1, 2])
def test_shard_waits_for_its_hook_and_the_others_are_left_alone(fake_clock, fake_store, count):
    starts = Counter()
    workers = [Indexer(starts) for _ in range(count)]
    for worker in workers:
        worker.start()
    fake_clock.advance(60)
    settled = starts.copy()
    assert set(settled) == set(range(Indexer.shards)) - {BAD_SHARD}

    fake_clock.advance(120)
    assert starts == settled
    note = look(fake_store.link(), f"index/{BAD_SHARD}").note
    assert note["failures"] >= 3
    assert "OSError" in note["error"]

    for worker in workers:
        worker.is_broken = False
    fake_clock.advance(61)
    assert starts - settled == {BAD_SHARD: 1}


def test_stop_ends_the_retries(fake_clock, fake_store):
    starts = Counter()
    worker = Indexer(starts)
    worker.start()
    fake_clock.advance(60)
    worker.stop()
    assert look(fake_store.link(), f"index/{BAD_SHARD}").state == "open"
    assert BAD_SHARD not in starts
