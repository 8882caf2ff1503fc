"""Write the formats that are new in this release. The earlier releases' `write.py` run first, on the same code."""

import contextlib
import json
import logging
import socket
import sys
from pathlib import Path

socket.gethostname = lambda: "app1"  # keep the real host name out of the samples

from election import Lock, open_register  # noqa: E402
from election.runtime import process_tags  # noqa: E402
from election.witness import WITNESS_CELL  # noqa: E402
from politics import Group, Scheduler, ShardWorker, TokenWorker  # noqa: E402
from politics.testing import Rehearsal  # noqa: E402
from tests.support.servers.redis import RedisServer  # noqa: E402


def witness():
    with RedisServer() as server, contextlib.closing(open_register(server.url)) as register:
        with Lock("first", store=register, ttl=2):
            fingerprint, _ = register.loss_fingerprint()
        return {"fingerprint": fingerprint, "cells": {WITNESS_CELL: register.read(WITNESS_CELL).data.hex()}}


def job_list(test):
    jobs = Scheduler("office")
    jobs.cron("@yearly", name="report")(lambda: None)
    jobs.cron("@yearly", name="clean up")(lambda: None)
    jobs.start()
    test.clock.advance(5)


def interrupted_runs(test):
    for _ in range(5):
        worker = TokenWorker(group="job", iteration_length=60)
        worker.start(lambda term: (term.lost.wait(), term.check()))
        test.clock.advance(5)
        worker.stop()


def dropped_run(test):
    worker = TokenWorker(group="job", schedule="*/20 * * * * *", lease_ttl=2, on_failover="skip")
    worker.start(lambda: None)
    test.clock.advance(25)
    test.store.cut()
    test.clock.advance(20)
    test.store.flush()
    test.store.heal()
    test.clock.advance(10)


def exited_job(test):
    TokenWorker(group="job").start(lambda: sys.exit(3))
    test.clock.advance(5)


def failed_shard(test):
    class Index(ShardWorker):
        def perform(self, shard, term):
            raise OSError("disk full")

    Index(group="job", shards=1).start()
    test.clock.advance(60)


def abandoned_job(test):
    TokenWorker(group="job", grace=1).start(lambda: test.clock.advance(600))
    test.clock.advance(5)
    assert Group("job", store=test.store.link()).cancel()
    test.clock.advance(10)


def long_lock_name(test):
    with Lock("order " * 20 + "7", store=test.store.link()):
        pass


def cells_after(step):
    with Rehearsal() as test:
        step(test)
        return {key: cell.data.hex() for key, cell in test.store.cells.items()}


STEPS = [job_list, interrupted_runs, dropped_run, exited_job, failed_shard, abandoned_job, long_lock_name]

if __name__ == "__main__":
    logging.disable()
    process_tags._read_own_tag = lambda: "0123456789ab"  # a process on another host, wherever the tests run
    Path("witness.json").write_text(json.dumps(witness(), indent=1) + "\n")
    Path("cells.json").write_text(json.dumps({step.__name__: cells_after(step) for step in STEPS}, indent=1) + "\n")
