"""`process()` calls the application's own SIGTERM handler once its workers have stopped."""

import pytest

from tests.support.applications import Applications
from tests.support.waiting import DEADLINE

PROGRAM = """
import multiprocessing, os, signal, sys

def clean_up(number, frame):
    print("handler called", flush=True)

def install(handler=clean_up):
    signal.signal(signal.SIGTERM, handler)

def work(signals=(signal.SIGTERM,), then=lambda: None):
    from politics import TokenWorker

    def job(term):
        for number in signals:
            os.kill(os.getpid(), number)
        if not signals:
            worker.stop()
        term.lost.wait()
        print("job ended", flush=True)
        then()

    worker = TokenWorker(group="mailer", store="memory://", iteration_length=0.1, announce=False)
    worker.process(job)

def in_child(target):
    child = multiprocessing.get_context("fork").Process(target=target)
    child.start()
    child.join()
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
    "own": ("install(); work()", 1, 0),
    "own, in a child": ("from politics import TokenWorker; in_child(lambda: (install(), work()))", 1, 0),
    "its exit status": ("install(lambda *_: (clean_up(*_), sys.exit(3))); work()", 1, 3),
    "a failure's exit status": (
        "install(lambda *_: (clean_up(*_), sys.exit(0))); work(then=lambda: sys.exit(5))",
        1,
        5,
    ),
    "Ctrl-C": ("install(); work([signal.SIGINT])", 0, 0),
    "no signal": ("install(); work([])", 0, 0),
    "none": ("work()", 0, 0),
    "Python's": ("install(signal.SIG_IGN); work(); install(signal.default_int_handler); work()", 0, 0),
    "inherited": ("from politics import TokenWorker; install()\nif os.fork(): os.wait()\nelse: work()", 0, 0),
    "inherited before the import": ("install(); in_child(work)", 0, 0),
}


@pytest.mark.parametrize("case", CASES)
def test_only_the_applications_own_handler_is_called_after_the_job(tmp_path, case):
    statements, calls, status = CASES[case]
    with Applications(tmp_path) as apps:
        assert apps.start("-c", PROGRAM + statements).wait(DEADLINE) == status
        before, ended, after = apps.read("log").partition("job ended")
    assert ended
    assert (before.count("handler called"), after.count("handler called")) == (0, calls)


def test_politics_run_calls_the_handler_and_then_atexit(tmp_path):
    (tmp_path / "mailer.py").write_text(MODULE)
    with Applications(tmp_path) as apps:
        process = apps.start("-m", "politics", "run", "mailer.py:Mailer", "--store", f"sqlite:///{tmp_path}/store.db")
        apps.wait_for("log", "job ran")
        process.terminate()
        assert process.wait(DEADLINE) == 0
        log = apps.read("log")
    assert log.index("handler called") < log.index("cleaned up")
