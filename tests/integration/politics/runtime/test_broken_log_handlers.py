"""A log handler that raises neither stops a worker nor loses a run's result."""

import subprocess
import sys

import pytest

from politics import Group
from tests.support.waiting import DEADLINE

APPLICATION = """
import logging, sys, threading
from politics import Scheduler, TokenWorker

class Broken(logging.Handler):
    def emit(self, record):
        raise ConnectionError("no mail server")

logging.basicConfig(level="DEBUG", handlers=[Broken()])
store = sys.argv[1]
runs = []
third_run = threading.Event()

def job():
    runs.append(None)
    if len(runs) == 1:
        raise ValueError("refused")
    if len(runs) == 3:
        third_run.set()

%s
third_run.wait()
worker.stop()
try:
    logging.getLogger("shop").info("the application's own record")
except ConnectionError:
    print("raised")
"""
WORKERS = {
    "TokenWorker": """
worker = TokenWorker(group="shop/job", store=store, iteration_length=0.2, lease_ttl=2, announce=False)
worker.start(job)
""",
    "Scheduler": """
worker = Scheduler("shop", store=store, lease_ttl=2, announce=False)
worker.every(1)(job)
worker.start()
""",
}


def run_python(*arguments):
    return subprocess.run([sys.executable, "-c", *arguments], capture_output=True, text=True, timeout=DEADLINE)


@pytest.mark.parametrize("kind", WORKERS)
def test_worker_records_its_runs_and_reports_the_handlers_error(tmp_path, kind):
    store = f"sqlite:///{tmp_path}/leases.db"
    ended = run_python(APPLICATION % WORKERS[kind], store)
    assert ended.returncode == 0, ended.stderr
    assert "no mail server" in ended.stderr
    assert ended.stdout == "raised\n", "the application's own records are left to `logging`"
    outcomes = [run.outcome for run in reversed(Group("shop/job", store=store).history())]
    assert outcomes[:2] == ["failed", "done"]


EXITS_ON_AN_ERROR = """
import logging, sys
from politics import TokenWorker

class Exit(logging.Handler):
    def emit(self, record):
        if record.levelno == logging.ERROR:
            sys.exit(7)

logging.basicConfig(handlers=[Exit()])
TokenWorker(group="g", store="memory://", lease_ttl=2, announce=False).process(lambda: 1 / 0)
"""


def test_handler_may_still_exit():
    assert run_python(EXITS_ON_AN_ERROR).returncode == 7


FINDS_THE_CALLER = """
import inspect, logging
from politics import TokenWorker

class Intercept(logging.Handler):
    def emit(self, record):
        frame = inspect.currentframe().f_back
        while frame.f_code.co_filename == logging.__file__:
            frame = frame.f_back
        print(frame.f_globals["__name__"].partition(".")[0])

logging.basicConfig(level="INFO", handlers=[Intercept()])
worker = TokenWorker(group="g", store="memory://", lease_ttl=2, announce=False)
worker.process(lambda: worker.stop())
"""


def test_handler_that_walks_the_stack_as_loguru_does_attributes_a_workers_records_to_politics():
    assert set(run_python(FINDS_THE_CALLER).stdout.split()) == {"politics"}
