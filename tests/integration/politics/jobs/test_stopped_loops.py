"""A shutdown or a timeout stops a task between two items, in a process that is ours."""

import sys

import pytest

from tests.support.processes import running

LOOPING = """
import sys, time
from politics.jobs import Jobs, JobWorker

jobs = Jobs(sys.argv[1], lease=600)

def rollback():
    print("rolled back", flush=True)

@jobs.task(retries=0, timeout=float(sys.argv[2]))
def send():
    try:
        while True:
            print("begun", flush=True)
            time.sleep(0.02)
            print("sent", flush=True)
    except CAUGHT:
        rollback()
        print("handled", flush=True)
    finally:
        print("cleaned up", flush=True)

send.later()
JobWorker(jobs, grace=1, concurrency=1, alone=True).run()
"""


@pytest.mark.real_time(reason="a task's item gets half a second")
@pytest.mark.parametrize(("timeout", "logged"), [(600, "was interrupted"), (0.5, "timeout of 0.5 s")])
@pytest.mark.parametrize(("caught", "rest"), [("Exception", []), ("BaseException", ["handled"])])
def test_loop_of_a_task_is_stopped_between_two_items(tmp_path, timeout, logged, caught, rest):
    (program := tmp_path / "looping.py").write_text(LOOPING.replace("CAUGHT", caught))
    with running(sys.executable, program, f"sqlite:///{tmp_path}/jobs.db", timeout) as worker:
        worker.line("begun" if timeout == 600 else logged)
        worker.popen.terminate()
        code, output = worker.result()
    steps = [line for line in output.splitlines() if line in ("begun", "sent", "rolled back", "handled", "cleaned up")]
    ending = ["sent", "rolled back", *rest, "cleaned up"]
    assert (code, steps[-len(ending) :]) == (0, ending)
    assert logged in output
