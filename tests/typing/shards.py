"""A `ShardWorker` in typical use. Type-checked, never run."""

from typing import assert_type

from politics import Event, Peer, ShardWorker, Term


class Mailer(ShardWorker):
    group = "mailer"
    shards = 64
    weight = 2

    def perform(self, shard: int, term: Term) -> int:
        assert_type(term.lost.wait(0.5), bool)
        return term.fence

    def on_assigned(self, shard: int, term: Term) -> None:
        pass

    def on_revoked(self, shard: int) -> None:
        pass

    def on_event(self, event: Event) -> None:
        pass


class Poller(ShardWorker):
    async def perform(self, shard: int, term: Term) -> None:
        pass


worker = Mailer(servers=["192.0.2.5:11211"], weight=0.5, lease_ttl=2, grace=1, on_event=print, announce=False)
assert_type(worker.owned, tuple[int, ...])
assert_type(worker.peers(), tuple[Peer, ...])
with worker as running:
    assert_type(running, Mailer)
worker.stop(grace=1)
Poller(group="poller", shards=16, store="sqlite:///leases.db").process()
