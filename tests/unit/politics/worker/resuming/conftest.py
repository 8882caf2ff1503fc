import pytest

from politics import Scheduler, TokenWorker
from tests.support.resumable_jobs import NAME, PERIOD, Ledger


@pytest.fixture
def ledger(fake_clock):
    return Ledger(fake_clock)


@pytest.fixture(params=["interval", "scheduler"])
def start(request, politics_rehearsal):
    """Start a worker whose job is due now, and then once in a `period`."""

    def start(job, period=PERIOD, **options):
        if request.param == "interval":
            worker = TokenWorker(group=NAME, lease_ttl=4, iteration_length=period, **options)
            worker.start(job)
            return worker
        worker = Scheduler("shop", lease_ttl=4)
        worker.every(period, name="job", at_start=True, **options)(job)
        worker.start()
        return worker

    return start
