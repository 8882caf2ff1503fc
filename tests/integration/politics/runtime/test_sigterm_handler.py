"""`process()` says so when it replaces the application's own SIGTERM handler."""

import pytest

from tests.support.applications import Applications
from tests.support.waiting import DEADLINE

PROGRAM = """
import multiprocessing, os, signal, sys, threading

def clean_up(number, frame):
    print("handler called")

def install(handler=clean_up):
    signal.signal(signal.SIGTERM, handler)

def work():
    from politics import TokenWorker

    def job():
        print("job ran", flush=True)
        worker.stop()

    worker = TokenWorker(group="mailer", store="memory://", iteration_length=0.1, announce=False)
    worker.process(job)

def in_child(target):
    child = multiprocessing.get_context("fork").Process(target=target)
    child.start()
    child.join()

def in_thread(target):
    thread = threading.Thread(target=target)
    thread.start()
    thread.join()
"""

MODULE = """
import atexit, signal
from politics import TokenWorker

signal.signal(signal.SIGTERM, lambda *_: print("handler called"))
atexit.register(print, "cleaned up")

class Mailer(TokenWorker):
    group = "mailer"
    announce = False

    def perform(self, term):
        print("job ran", flush=True)
"""

CASES = {
    "own, and only once": ("install(); work(); work()", 1),
    "own, in a child": ("from politics import TokenWorker; in_child(lambda: (install(), work()))", 1),
    "silenced": ("install(); install(signal.SIG_DFL); work()", 0),
    "Python's": ("install(signal.SIG_IGN); work(); install(signal.default_int_handler); work()", 0),
    "ours": ("from discovery.signals import SignalQueue\nwith SignalQueue(signal.SIGTERM): work()", 0),
    "inherited": ("from politics import TokenWorker; install()\nif os.fork(): os.wait()\nelse: work()", 0),
    "inherited before the import": ("install(); in_child(work)", 0),
    "not replaced": ("install(); in_thread(work)", 0),
}


@pytest.mark.parametrize("case", CASES)
def test_only_the_applications_own_handler_is_reported(tmp_path, case):
    statements, warnings = CASES[case]
    with Applications(tmp_path) as apps:
        assert apps.start("-c", PROGRAM + statements).wait(DEADLINE) == 0
        log = apps.read("log")
    assert "job ran" in log
    assert log.count("clean_up") == warnings


def test_politics_run_warns_and_calls_atexit_instead_of_the_handler(tmp_path):
    (tmp_path / "mailer.py").write_text(MODULE)
    with Applications(tmp_path) as apps:
        process = apps.start("-m", "politics", "run", "mailer.py:Mailer", "--store", f"sqlite:///{tmp_path}/store.db")
        apps.wait_for("log", "job ran")
        process.terminate()
        assert process.wait(DEADLINE) == 0
        log = apps.read("log")
    assert log.count("SIG_DFL") == 1
    assert "cleaned up" in log
    assert "handler called" not in log
