"""An isolated rerun waits out the lock of the crashed run, although the job's record names only that run's worker."""

import sys

import pytest

from tests.support.processes import running

BILLING = """
import os, signal
from politics import Lock, Retry, TokenWorker


class Billing(TokenWorker):
    group = "billing"
    iteration_length = 600
    isolate_runs = True
    announce = False
    on_error = Retry(backoff=0.1)

    def perform(self, term):
        lock = Lock("bills", ttl=6).try_acquire()
        print(f"attempt {term.attempt}, lock:", "taken" if lock else "skipped", flush=True)
        if "KILL" in os.environ and term.attempt == 1:
            os.kill(os.getpid(), signal.SIGKILL)
        term.lost.wait()
"""


@pytest.fixture
def command(tmp_path, old_store):
    script = tmp_path / "billing.py"
    script.write_text(BILLING)
    return (sys.executable, "-m", "politics", "run", script, "--store", old_store)


def test_rerun_gets_the_lock_of_a_crashed_workers_run(command):
    with running(*command, "--lease-ttl", "3") as first:
        assert "taken" in first.line("lock:")
    with running(*command, "--lease-ttl", "3") as second:
        assert "taken" in second.line("lock:")


def test_retry_on_the_same_worker_gets_the_lock_of_a_killed_run(command):
    with running(*command, env={"KILL": "yes"}) as worker:
        assert "taken" in worker.line("attempt 1, lock:")
        assert "taken" in worker.line("attempt 2, lock:")
