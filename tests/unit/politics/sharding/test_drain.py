"""A new worker does not wait for a shard that a stopping worker is still draining."""

import threading

from politics import ShardWorker
from politics.runtime.daemon import life_cycle_of


def test_request_moves_on_when_its_owner_begins_to_stop(fake_clock, fake_store):
    slow_shards = []
    drained = threading.Event()

    class Mailer(ShardWorker):
        group, shards, grace = "mailer", 6, 3600

        def perform(self, shard, term):
            term.lost.wait()
            if not slow_shards:
                slow_shards.append(shard)
                fake_clock.wait(drained, self.grace)

    old, new, peer = Mailer(), Mailer(), Mailer()
    old.start()
    fake_clock.advance(15)
    new.start()
    fake_clock.advance(2)
    assert slow_shards  # `new` has asked for it

    fake_clock.pause(new)  # so that `peer` gets all the released shards
    life_cycle_of(old).shut_down("asked to stop")  # `stop()` would wait for the job
    peer.start()
    fake_clock.advance(8)
    assert len(peer.owned) == 5

    fake_clock.resume(new)
    fake_clock.advance(15)
    assert list(old.owned) == slow_shards
    assert sorted([len(new.owned), len(peer.owned)]) == [2, 3]
    drained.set()
