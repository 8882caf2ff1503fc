"""A shard worker of 1.9.1 takes over from one of this version that is still draining a shard."""

import os
import subprocess
import sys
import threading

from politics import ShardWorker
from politics.runtime.daemon import life_cycle_of
from tests.released import packages_of
from tests.support.samples import record_of
from tests.support.waiting import DEADLINE, until

SHARDS = 6

PEER = f"""
import sys
from politics import ShardWorker

class Indexer(ShardWorker):
    group, shards, announce = "index", {SHARDS}, False

    def perform(self, shard, term):
        term.lost.wait()

with Indexer(store=sys.argv[1]):
    sys.stdin.read()
"""


class Indexer(ShardWorker):
    """Keeps working on shard 0 until `drained` is set."""

    group, shards, announce, grace = "index", SHARDS, False, 10 * DEADLINE

    def __init__(self, **options):
        super().__init__(**options)
        self.draining = threading.Event()
        self.drained = threading.Event()

    def perform(self, shard, term):
        if shard == 0:
            self.draining.set()
            self.drained.wait()
        term.lost.wait()


def test_old_peer_takes_and_keeps_all_the_other_shards(old_store, tmp_path):
    def holders():
        records = [record_of(old_store, f"index/{shard}") for shard in range(SHARDS)]
        return [record.pid if record.state == "held" else None for record in records]

    env = os.environ | {"PYTHONPATH": str(packages_of("1.9.1"))}
    with Indexer(store=old_store) as worker:
        try:
            until(lambda: len(worker.owned) == SHARDS)
            assert worker.draining.wait(DEADLINE)
            life_cycle_of(worker).shut_down("asked to stop")  # `stop()` would wait for the job
            command = [sys.executable, "-c", PEER, old_store]
            with subprocess.Popen(command, cwd=tmp_path, env=env, stdin=subprocess.PIPE) as peer:
                expected = [os.getpid()] + [peer.pid] * (SHARDS - 1)
                until(lambda: holders() == expected, "the peer owns the released shards")
                taken = [record_of(old_store, f"index/{shard}") for shard in range(1, SHARDS)]
                until(lambda: record_of(old_store, "index/1").seq > taken[0].seq, "a renewal")
                kept = [record_of(old_store, f"index/{shard}") for shard in range(1, SHARDS)]
                assert [record.fence for record in kept] == [record.fence for record in taken]
                assert holders() == expected
        finally:
            worker.drained.set()
