"""`politics status` loads an add-on only when it sees one of its records."""

import json
import subprocess
import sys

import pytest

from politics import ShardWorker, StaticQueueWorker, TokenWorker
from politics.ops.status.add_ons import is_failure_record
from politics.sharing.feeds.failure_store import failure_record_name

STATUS = """
import json, sys
import politics.cli.status
from election import open_register
from politics.ops.status.polling.groups import GroupPoller, no_discovery

register = open_register("memory://")
for name, data in json.load(sys.stdin).items():
    register.swap(name, bytes.fromhex(data), None)
for names in ([], ["job", "unknown"]):
    rows = GroupPoller(register, "", names, no_discovery, strict=True, asks_leaders=False).poll()
    assert not rows[0].is_unknown
print(*sys.modules)
"""


class Mailer(TokenWorker):
    def perform(self, term):
        pass


class Index(ShardWorker):
    shards = 2

    def perform(self, shard, term):
        term.lost.wait()


class Buckets(StaticQueueWorker):
    buckets = 2

    def perform(self, bucket, term):
        term.lost.wait()


@pytest.mark.parametrize(
    ("worker", "loaded"),
    [(Mailer, set()), (Index, {"politics.sharding"}), (Buckets, {"politics.sharing", "discovery.remote"})],
)
def test_only_the_reader_of_a_seen_record_is_loaded(worker, loaded, fake_store, fake_clock):
    worker(group="job").start()
    fake_clock.advance(30)
    cells = json.dumps({name: cell.data.hex() for name, cell in fake_store.cells.items()})
    modules = subprocess.check_output([sys.executable, "-c", STATUS], input=cells, text=True).split()
    assert {"politics.sharding", "politics.sharing", "discovery.remote"}.intersection(modules) == loaded


def test_failed_item_is_told_from_a_lease():
    assert is_failure_record(failure_record_name("orders", 3))
    assert not is_failure_record("orders/3")
    assert not is_failure_record("orders/failed item report")
