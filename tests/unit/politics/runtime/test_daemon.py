"""Every kind of worker starts and stops in the same way."""

import uuid

import pytest

from politics import Scheduler, ShardWorker, StaticQueueWorker, TokenWorker
from politics.worker import process_all

WORKERS = {
    TokenWorker: {},
    StaticQueueWorker: {"buckets": 1},
    ShardWorker: {"shards": 1},
    Scheduler: {},
}


@pytest.mark.parametrize("together", [False, True], ids=["alone", "process_all"])
@pytest.mark.parametrize("base", WORKERS)
def test_overridden_stop_is_called_when_the_run_ends(base, together):
    cleanups = []

    class Worker(base):
        def perform(self, *_args):
            base.stop(self)

        def stop(self, grace=None):
            super().stop(grace)
            cleanups.append(self.running)

    options = {"store": f"memory://{uuid.uuid4().hex}", "lease_ttl": 0.5, **WORKERS[base]}
    if base is Scheduler:
        worker = Worker("cleanup", **options)
        worker.every(0.1)(worker.perform)
    else:
        worker = Worker(group="cleanup", announce=False, **options)
    if together:
        process_all([worker])
    elif base is Scheduler:
        worker.run()
    else:
        worker.process()
    assert cleanups == [False]
