"""`CanceledRun`: follows a run that an operator has canceled, until its job has really ended."""

import threading

from election import Register, look
from election.clock import SystemClock, wall_ms
from election.record import Record, State
from politics.ops.overview.control import unfinished_run
from politics.worker.agenda import ABANDONED, CANCEL
from politics.worker.history.reader import run_history
from politics.worker.history.runs import called_the_job
from politics.worker.triggers import cancels

POLL_SECONDS = 0.1


class CanceledRun:
    """The run that a `cancel` command concerns. Not thread-safe.

    Args:
        register: the store.
        group: the group name.
        record: the result of `send_cancel`.
    """

    def __init__(self, register: Register, group: str, record: Record) -> None:
        self._register = register
        self._group = group
        self._record = record
        """The last record in which the job had not ended."""
        self._run = unfinished_run(record)
        self.was_asked = self._run is not None
        """Whether this command found a run to stop."""
        if not self.was_asked and cancels(record.orders.get(ABANDONED), record.orders.get(CANCEL)):
            self._run = record.orders[CANCEL]
        self.exists = self._run is not None
        """Whether it found that, or a job that has ignored the previous command."""
        self._leader: Record | None = None
        """The last record of a leader that had the run."""
        self._is_leader_silent = False
        self._observe(record)

    def has_ended(self) -> bool:
        """Read the store, and return whether the job has returned or its process has gone.

        Raises:
            StoreUnavailable: the store is unreachable.
        """
        record = look(self._register, self._group)
        # A lost record says nothing. A leader that is alive rewrites it, or else the next leader replaces it.
        if record is None or record.state is State.VACANT:
            return False
        if not (self._is_unfinished(record) or self._is_abandoned(record)):
            return True
        self._observe(record)
        return False

    def wait(self, seconds: float) -> None:
        """Wait until `has_ended`.

        Raises:
            TimeoutError: the job is still running.
            StoreUnavailable: the store is unreachable.
        """
        clock = SystemClock()
        end = clock.now() + seconds
        while not self.has_ended():
            if clock.now() >= end:
                raise TimeoutError(f"{self._group}: {self.describe_problem()}")
            clock.wait(threading.Event(), min(POLL_SECONDS, end - clock.now()))

    def _is_unfinished(self, record: Record) -> bool:
        return unfinished_run(record) == self._run

    def _is_abandoned(self, record: Record) -> bool:
        return cancels(record.orders.get(ABANDONED), self._run)

    def _observe(self, record: Record) -> None:
        self._record = record
        if record.state is State.HELD and self._is_unfinished(record):
            self._leader = record
            self._is_leader_silent = wall_ms() - record.at_ms > record.ttl_ms / 2  # only changes a message

    def describe_end(self) -> str:
        """Return what to tell the operator once `has_ended` is true."""
        if self._is_leader_silent:
            return (
                f"the run will not be repeated. Its leader, {self._process()}, had stopped responding. "
                "If that process is only suspended or cut off, the job may still be running there"
            )
        return "the run has ended"

    def describe_problem(self) -> str:
        """Return where the job is still running and what to do, while `has_ended` is false."""
        if self._is_abandoned(self._record):
            return (
                f"The canceled job is still running in {self._process()}, without the lease, so the next run may start "
                "beside it. Python cannot kill a thread: restart that process to stop the job, and call term.check() "
                "in its loops. If the process has been killed meanwhile, the job has ended with it"
            )
        if self._record.state is not State.HELD or self._is_leader_silent:
            return "The group has no leader to act on the request, which stays. See `politics status`"
        return (
            f"The job is still running in {self._process()}. It may be using its grace period, and the request stays. "
            "Run this command again, or restart that process"
        )

    def _process(self) -> str:
        """Return the process that ran the job."""
        if self._leader:
            return f"process {self._leader.pid} on {self._leader.host}"
        for run in run_history(self._group, store=self._register):
            if run.iteration == self._run and called_the_job(run):
                return f"process {run.pid} on {run.host}"
        return "the process that `politics history` shows"
