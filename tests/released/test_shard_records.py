"""The records of shards and buckets open intact."""

import queue

from election import look
from politics import Group, ShardWorker, StaticQueueWorker, Term
from politics.worker.record.failures import read_failures
from tests.released import written_since
from tests.support.samples import TTL, load_sample
from tests.support.waiting import DEADLINE, until


class Indexer(ShardWorker):
    group = "index"
    shards = 1

    def perform(self, shard, term):
        term.lost.wait()


@written_since("1.1.0")
def test_count_of_shard_crashes_continues(release, fake_store, fake_clock):
    register = load_sample(fake_store, release, "shard_crashes")
    owner = Indexer()
    owner.start()
    fake_clock.advance(30)
    assert owner.owned
    assert [problem.reason for problem in Group("index", store=register).status().problems] == ["failing"]


@written_since("0.5.0")
def test_failures_of_a_shard(load):
    failures = read_failures(look(load("failed_shard"), "job/0").note)
    assert failures.count >= 3
    assert "disk full" in failures.error


@written_since("0.2.0")
def test_all_shards_are_taken_over(store: str) -> None:

    class Letters(ShardWorker):
        def perform(self, shard: int, term: Term) -> None:
            term.lost.wait()

    with Letters(group="letters", shards=3, lease_ttl=TTL, store=store, announce=False) as worker:
        until(lambda: worker.owned == (0, 1, 2))


@written_since("1.9.1")
def test_stored_flag_reaches_the_next_owner(release, fake_store, fake_clock):
    flags = []

    class Successor(Indexer):
        def perform(self, shard, term):
            flags.append(term.takeover)
            term.lost.wait()

    load_sample(fake_store, release, "shard_takeover")
    with Successor():
        fake_clock.advance(3)  # less than a lease, so this owner has seen no lease expire
    assert flags == [True]


@written_since("0.2.0")
def test_interrupted_iteration_assigns_only_unfinished_buckets(store: str) -> None:
    done = queue.SimpleQueue[tuple[int, int]]()

    class Analyzer(StaticQueueWorker):
        def perform(self, bucket: int, term: Term) -> None:
            done.put((term.iteration, bucket))

    instance = Analyzer(group="buckets", buckets=6, iteration_length=2.0, lease_ttl=TTL, store=store, announce=False)
    with instance:
        assert [done.get(timeout=DEADLINE) for _ in range(4)] == [(1, 3), (1, 4), (1, 5), (2, 0)]
