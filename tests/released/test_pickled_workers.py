"""A worker that one release has pickled runs in the other."""

import os
import subprocess
import sys

import pytest

from tests.released import RELEASED, packages_of
from tests.support.processes import ROOT
from tests.support.waiting import DEADLINE

PROGRAM = """
import pathlib, pickle, queue, sys
from politics import Scheduler, ShardWorker, StaticQueueWorker, TokenWorker

ran = queue.Queue()

class Job:
    def perform(self, *_):
        ran.put(self._store)

class Token(Job, TokenWorker): pass
class Shards(Job, ShardWorker): shards = 1
class Buckets(Job, StaticQueueWorker): buckets = 1

def bill():
    ran.put("shop")

file = pathlib.Path("workers.pickle")
if sys.argv[1] == "write":
    options = {"store": "sqlite:///leases.db", "announce": False, "time_limit": 600}
    workers = [kind(group=kind.__name__, **options) for kind in (Token, Shards, Buckets)]
    for worker in workers:
        worker._store = worker.group  # only a scheduler had an attribute of this name
    jobs = Scheduler("shop", **options)
    jobs.every(3600, at_start=True)(bill)
    file.write_bytes(pickle.dumps([*workers, jobs]))
else:
    for worker in pickle.loads(file.read_bytes()):
        with worker:
            while ran.get() != worker.group:
                pass
        print(worker.group)
"""


@pytest.mark.parametrize("writer", ["released", "today"])
def test_pickled_workers_run_in_the_other_release(writer, tmp_path):
    def run(packages, step):
        env = os.environ | {"PYTHONPATH": str(packages)}
        command = [sys.executable, "-c", PROGRAM, step]
        return subprocess.check_output(command, cwd=tmp_path, env=env, text=True, timeout=DEADLINE)

    packages = {"released": packages_of(RELEASED[-1]), "today": ROOT}
    run(packages.pop(writer), "write")
    [reader] = packages.values()
    assert run(reader, "read").split() == ["Token", "Shards", "Buckets", "shop"]
