"""How a run ends that has many threads: `politics.runtime.run.Run`."""

import contextlib
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

from election import Candidate
from election.clock import SystemClock
from election.runtime.greenlets import join_thread
from election.stores.memory import MemoryRegister
from politics.runtime.daemon import reject_concurrent_start
from politics.runtime.run import Run
from tests.support.waiting import DEADLINE


class TwoWorkers(Run):
    """Does two pieces of work at a time. The first one exits, and that thread then gets no time for a while."""

    def __init__(self) -> None:
        super().__init__("two", 600.0, SystemClock())
        self.first, self.second = (Candidate(MemoryRegister(), name).campaign() for name in ("first", "second"))
        self.exited, self.ended = threading.Event(), threading.Event()

    def _main(self) -> None:
        self._held |= {self.first, self.second}
        self._add_thread(self._exit, "first")
        self._add_thread(self._return, "second")

    def _exit(self) -> None:
        try:
            with self._holding(self.first):
                sys.exit(3)
        finally:
            self.exited.set()
            self.ended.wait(DEADLINE)

    def _return(self) -> None:
        with self._holding(self.second):
            self.exited.wait(DEADLINE)


def test_the_status_of_work_is_known_when_the_run_ends() -> None:
    """`process` raises it then, so that the process exits with it."""
    run = TwoWorkers()
    failure: list[BaseException | None] = []

    def finished() -> None:
        failure.append(run.failure)
        run.ended.set()

    run.begin(finished)
    assert run.ended.wait(DEADLINE)
    assert [repr(each) for each in failure] == ["SystemExit(3)"]


class Idle(Run):
    """Wants a second thread, and waits for it."""

    def _main(self) -> None:
        self._add_thread(self._stop.wait, "another")

    def _has_running_work(self) -> bool:
        return bool(self._threads)


def test_a_run_ends_if_the_machine_has_no_thread_left(monkeypatch: pytest.MonkeyPatch) -> None:
    """It does not wait for the thread that could not start."""
    start = threading.Thread.start

    def refuse(thread: threading.Thread) -> None:
        if thread.name == "another":
            raise RuntimeError("can't start new thread")
        start(thread)

    monkeypatch.setattr(threading.Thread, "start", refuse)
    run = Idle("idle", 600.0, SystemClock()).begin()
    run.thread.join(DEADLINE)
    assert not run.alive
    assert isinstance(run.failure, RuntimeError)


@pytest.mark.parametrize(("last", "told"), [("", True), ("raise OSError('address in use')", False)])
def test_a_script_that_ends_with_start_is_told_what_to_call(last: str, told: bool) -> None:
    """It would do nothing, and say nothing. One that an error has ended says enough."""
    program = "from politics import TokenWorker\n"
    program += "TokenWorker(group='brief', store='memory://', announce=False).start(lambda term: None)\n"
    ended = subprocess.run([sys.executable, "-c", program + last], capture_output=True, text=True, timeout=DEADLINE)
    text = "brief: the program ends just after start(), and this worker with it: call process()"
    assert (text in ended.stderr) == told


def test_the_wait_for_a_thread_ends_in_time_under_eventlet() -> None:
    """On Python 3.13 it raises there. A timeout around the wait is the program's own."""
    timeout = type("Timeout", (BaseException,), {"__module__": "eventlet.timeout"})

    class Green(threading.Thread):
        def join(self, timeout: float | None = None) -> None:
            raise error

    for seconds, outcome in ((1.0, contextlib.nullcontext()), (5.0, pytest.raises(timeout))):
        error = timeout()
        error.seconds = seconds
        with outcome:
            join_thread(Green(), 1.0)


@pytest.mark.parametrize(
    ("name", "seconds", "outcome"), [("SIGTERM", 0.3, (0, "cleaned up\n")), ("SIGINT", 5.0, (124, ""))]
)
def test_a_signal_that_comes_twice_at_once(name: str, seconds: float, outcome: tuple[int, str]) -> None:
    """systemd tells each process of a service, and `uv run` tells us again. Who presses Ctrl-C twice will not wait."""
    program = """
import os, signal, sys, time
from politics import TokenWorker
from politics.runtime import daemon

daemon.ONE_REQUEST = 60.0

def work(term):
    os.kill(os.getpid(), signal.Signals[sys.argv[1]])
    term.lost.wait()
    os.kill(os.getpid(), signal.Signals[sys.argv[1]])
    time.sleep(float(sys.argv[2]))
    print("cleaned up", flush=True)

TokenWorker(group="twice", store="memory://", announce=False).process(work)
"""
    command = [sys.executable, "-c", program, name, str(seconds)]
    ended = subprocess.run(command, capture_output=True, text=True, timeout=DEADLINE)
    assert (ended.returncode, ended.stdout) == outcome


class Slow:
    """Something that takes its time to begin."""

    def __init__(self) -> None:
        self.entered, self.go_on = threading.Event(), threading.Event()

    @reject_concurrent_start
    def begin(self) -> bool:
        """Return whether it may go on."""
        self.entered.set()
        return self.go_on.wait(DEADLINE)


def test_two_threads_do_not_start_one_worker_at_the_same_moment() -> None:
    """Two requests of a web program may both find that it does not run. Only one of the runs would ever be stopped."""
    slow = Slow()
    with ThreadPoolExecutor() as pool:
        first = pool.submit(slow.begin)
        assert slow.entered.wait(DEADLINE)
        with pytest.raises(RuntimeError, match="runs already: another thread starts it at this moment"):
            slow.begin()
        slow.go_on.set()
        assert first.result()
    assert slow.begin()
