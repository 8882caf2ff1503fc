"""Write the form that is new in 1.9.1: a shard's record that passes `term.takeover` on to the next owner."""

import json
import logging
import socket
from pathlib import Path

from election import look
from election.runtime import process_tags
from politics import ShardWorker
from politics.testing import Rehearsal

logging.disable()
socket.gethostname = lambda: "app1"  # keep the real host name out of the samples
process_tags._read_own_tag = lambda: "0123456789ab"  # a process on another host, wherever the tests run


class Indexer(ShardWorker):
    group = "index"
    shards = 1

    def perform(self, shard, term):
        term.lost.wait()


class SlowIndexer(Indexer):
    def on_assigned(self, shard, term):
        term.lost.wait()


with Rehearsal() as test:
    dead = Indexer()
    dead.start()
    test.clock.advance(5)
    test.clock.pause(dead)
    with SlowIndexer():  # it takes the shard over, and stops before it has called `perform`
        test.clock.advance(60)
    record = look(test.store.link(), "index/0")
    assert record.note["takeover"] is True
    cells = {key: cell.data.hex() for key, cell in test.store.cells.items()}

Path("shard_takeover.json").write_text(json.dumps(cells, indent=1) + "\n")
