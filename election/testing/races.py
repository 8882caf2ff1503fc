"""The writers and forked children with which `RegisterContract` provokes races."""

import contextlib
import json
import os
import signal
import threading
import time
import traceback
import uuid
from collections.abc import Callable, Iterator

from tenacity import Retrying, retry_if_exception, retry_if_not_result, stop_after_delay

from election.errors import StoreUnavailable
from election.register import Cell, Register
from election.runtime.randomness import own_random

PATIENCE_SECONDS = 30
POLL_SECONDS = 0.004
MIN_PAUSE_SECONDS = 0.02


def wait_until(condition: Callable[[], object], problem: str, seconds: float = PATIENCE_SECONDS) -> None:
    """Poll until `condition` is true, even if the store is briefly unavailable. Fail with `problem` at the deadline."""
    retrying = Retrying(
        retry=retry_if_exception(_is_transient) | retry_if_not_result(bool),
        stop=stop_after_delay(seconds),
        wait=lambda _: own_random.uniform(0, POLL_SECONDS),
        retry_error_callback=lambda state: state.outcome and state.outcome.result(),
    )
    assert retrying(condition), problem


def _is_transient(error: BaseException) -> bool:
    return isinstance(error, StoreUnavailable) and not error.permanent


class RacingWriter:
    """Increments its own counter in a cell that other writers update too, and checks everything that it reads.

    A swap may time out on a loaded host. Only this writer changes its counter, so the next read reveals the outcome.
    """

    def __init__(self, register: Register, name: str) -> None:
        self._register = register
        self._name = name
        self._id = uuid.uuid4().hex
        self._count = 0
        self._written: Cell | None = None

    def count_to(self, target: int) -> None:
        """Increment the counter until it is `target`."""
        while self._count < target:
            wait_until(self.increment, "swaps on the current version keep failing")

    def increment(self) -> bool:
        """Try once to increment the counter, and return whether it has increased."""
        cell = self._register.read(self._name) or Cell(b"{}", None)
        if self._written and cell.version == self._written.version:
            assert cell.data == self._written.data, (
                "two writes have one version: swap() must return the one that it wrote, and not read it back"
            )
        counts = json.loads(cell.data)
        stored = counts.get(self._id, 0)
        assert stored >= self._count, "an update was lost: read() and swap() must each be atomic"

        if stored == self._count:  # otherwise a swap has landed after its timeout
            data = json.dumps(counts | {self._id: stored + 1}).encode()
            version = self._register.swap(self._name, data, cell.version)
            if version is None:
                return False
            self._written = Cell(data, version)
        self._count += 1
        return True


def sum_of_counters(cell: Cell | None) -> int:
    """Return how many increments all writers have made in a cell."""
    assert cell is not None, "the writers' cell is missing"
    return sum(json.loads(cell.data).values())


class ForkedCheck:
    """Runs a function in a forked child. `close` kills the child if it still runs."""

    def __init__(self, work: Callable[[], object]) -> None:
        self._status: int | None = None
        self._pid = os.fork()
        if self._pid == 0:
            try:
                work()
                os._exit(0)
            except Exception:  # noqa: BLE001 - the parent fails the test
                os.write(2, traceback.format_exc().encode())
            finally:
                os._exit(1)

    def is_done(self) -> bool:
        """Return whether the function has returned. Fail if it has raised."""
        if self._status is None:
            exited, status = os.waitpid(self._pid, os.WNOHANG)
            if not exited:
                return False
            self._status = status
        assert self._status == 0, "a forked child failed: see its traceback on stderr"
        return True

    def join(self) -> None:
        """Wait for the function to return."""
        wait_until(self.is_done, "a forked child hangs", 2 * PATIENCE_SECONDS)

    @contextlib.contextmanager
    def paused(self, max_seconds: float) -> Iterator[None]:
        """Suspend the child during the block, but only for `max_seconds`: it may hold a lock that the block needs."""
        timer = threading.Timer(max_seconds, os.kill, (self._pid, signal.SIGCONT))
        os.kill(self._pid, signal.SIGSTOP)
        timer.start()
        try:
            yield
        finally:
            timer.cancel()
            timer.join()
            os.kill(self._pid, signal.SIGCONT)

    def close(self) -> None:
        """Kill and reap the child."""
        if self._status is None:
            os.kill(self._pid, signal.SIGKILL)
            _, self._status = os.waitpid(self._pid, 0)


def overtake_paused_writer(register: Register, name: str, pauses: int) -> None:
    """Suspend a writing child at random moments, and write to its cell in each pause.

    Writers of equal speed rarely fit a whole update between two consecutive requests of another, so a plain race would
    miss a swap that takes two requests.
    """
    parent_pid = os.getpid()

    def keep_writing() -> None:
        writer = RacingWriter(register, name)
        while os.getppid() == parent_pid:
            wait_until(writer.increment, "swaps on the current version keep failing")

    def wait_for_write_by(child: ForkedCheck) -> None:
        versions = []

        def has_changed() -> bool:
            versions.append(register.version(name))
            return bool(versions[-1] != versions[0])

        wait_until(lambda: child.is_done() or has_changed(), "another process's writes are not visible")

    overtaker = RacingWriter(register, name)
    durations = []
    for count in range(1, 4):
        started_at = time.monotonic()
        overtaker.count_to(count)
        durations.append(time.monotonic() - started_at)
    update_seconds = min(durations)

    with contextlib.closing(ForkedCheck(keep_writing)) as child:
        enough_at = time.monotonic() + PATIENCE_SECONDS
        for _ in range(pauses):
            if time.monotonic() > enough_at:  # on a distant store, all the pauses would take minutes
                break
            wait_for_write_by(child)
            time.sleep(own_random.uniform(0, update_seconds))
            with child.paused(MIN_PAUSE_SECONDS + 3 * update_seconds), contextlib.suppress(StoreUnavailable):
                if not overtaker.increment():  # the child's write was still in flight
                    overtaker.increment()
        assert not child.is_done()
