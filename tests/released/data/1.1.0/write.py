"""Write the formats that are new in this release. The earlier releases' `write.py` run first, on the same code."""

import contextlib
import json
import logging
import socket
from pathlib import Path

from celery import Celery

from election import look
from election.clock import SystemClock
from election.runtime import process_tags
from election.testing import FaultyStore
from politics import ShardWorker, feed, items
from politics.integrations.celery import LeaderScheduler
from politics.testing import Rehearsal


class Indexer(ShardWorker):
    group = "index"
    shards = 1

    def perform(self, shard, term):
        term.lost.wait()


def cells_of(store):
    return {key: cell.data.hex() for key, cell in store.cells.items()}


def shard_crashes():
    """Four owners of a shard have died right after taking it, and the fifth has just taken it."""
    with Rehearsal() as test:
        for _ in range(5):
            owner = Indexer()
            owner.start()
            while not owner.owned:
                test.clock.advance(0.5)
            test.clock.pause(owner)
        return cells_of(test.store)


def feed_length():
    """The numbers up to 3 of a list of ten are finished."""
    store = FaultyStore(SystemClock())
    with feed("numbers", lambda: list(range(10)), store=store.link(), lease_ttl=1) as batch:
        work = items(batch)
        for number in work:
            work.done()
            if number == 3:
                break
    return cells_of(store)


def beat_failures():
    """A beat has failed to send, because its broker refuses connections."""
    store = FaultyStore(SystemClock())
    with socket.socket() as closed_port:
        closed_port.bind(("127.0.0.1", 0))
        app = Celery("shop", broker=f"amqp://127.0.0.1:{closed_port.getsockname()[1]}")
        schedule = {"bill": {"task": "bill", "schedule": 1.0}}
        app.conf.update(politics_store=store.link(), politics_lease_ttl=1, beat_schedule=schedule)
        with contextlib.closing(LeaderScheduler(app)) as beat:
            while not (record := look(store.link(), "shop.beat")) or "failures" not in record.note:
                beat.tick()
    return cells_of(store)


if __name__ == "__main__":
    logging.disable()
    socket.gethostname = lambda: "app1"  # keep the real host name out of the samples
    process_tags._read_own_tag = lambda: "0123456789ab"  # a process on another host, wherever the tests run
    for sample in (shard_crashes, feed_length, beat_failures):
        Path(f"{sample.__name__}.json").write_text(json.dumps(sample(), indent=1) + "\n")
