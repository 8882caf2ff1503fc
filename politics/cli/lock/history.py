"""Records the runs of `politics lock` in the lock's run history."""

import signal
from collections.abc import Callable

from election import LeaseTerm
from election.clock import SystemClock, wall_ms
from election.record import Record
from politics.worker.history.crashes import shows_unfinished_run
from politics.worker.history.runs import DONE, FAILED, INTERRUPTED
from politics.worker.history.writer import HistoryWriter, local_run


class CommandRecorder:
    """Records one command. Create it when the lock has been acquired.

    Only the next command records a crashed one. If a Python `Lock` takes or frees the lock first, that run is left out.

    Args:
        name: the lock's name. The lease of a semaphore's permit has a different one.
        writer: writes the history.
        term: the lock's term.
        predecessor: the record that the term replaced, which may show a crashed command.
        on_failure: is called if the command has failed, with the `status` of a `FailedCommand`.
    """

    def __init__(
        self,
        name: str,
        writer: HistoryWriter,
        term: LeaseTerm,
        predecessor: Record | None,
        on_failure: Callable[[int], None],
    ) -> None:
        self._on_failure = on_failure
        self._name = name
        self._writer = writer
        self._term = term
        self._started_ms = wall_ms()
        self._started_at = SystemClock().now()
        self._recorded = False
        if predecessor and predecessor.fence < term.fence and shows_unfinished_run(predecessor):
            writer.add(name, predecessor)
            writer.flush(name)

    def exited(self, status: int, ended_at: float | None = None) -> None:
        """Record a command that exited with this status, or could not be started.

        `ended_at` is when it exited, on the `SystemClock` (default: now).
        """
        if status == 0:
            self._record(DONE, None, ended_at)
            return
        signum = status - 128  # a shell reports signal n as 128 + n
        outcome = INTERRUPTED if signum in (signal.SIGHUP, signal.SIGINT, signal.SIGTERM) else FAILED
        self._record(outcome, f"exit status {status}", ended_at, status)

    def stopped(self, time_limit: float | None) -> None:
        """Record a command that `politics lock` has stopped. Does nothing after `exited`."""
        if time_limit is not None and SystemClock().now() - self._started_at >= time_limit:
            self._record(FAILED, "time limit exceeded")
        else:
            self._record(INTERRUPTED, self._term.reason or "the lease was not renewed in time")

    def _record(self, outcome: str, error: str | None, ended_at: float | None = None, status: int = 0) -> None:
        """Write the run, unless an earlier call has."""
        if not self._recorded:
            if ended_at is None:
                ended_at = SystemClock().now()
            seconds = ended_at - self._started_at
            self._recorded = True
            run = local_run(self._started_ms, seconds, outcome, error=error, fence=self._term.fence)
            self._writer.add(self._name, run)
            self._writer.flush(self._name)
            if outcome == FAILED:
                self._on_failure(status)
