"""`LeaseHolder`: the leases that a life cycle holds, and which of their jobs a shutdown lets finish.

It only asks jobs to stop. Its subclass `JobSupervisor` calls them, and takes the later steps.
"""

import contextlib
import threading
from collections.abc import Callable, Iterator

from election import LeaseTerm


class LeaseHolder:
    """Holds leases until their jobs have ended. Thread-safe.

    Args:
        stopping: the life cycle's event that `start_no_more_jobs` sets.
        resign: releases a lease.
    """

    def __init__(self, stopping: threading.Event, resign: Callable[[LeaseTerm], object]) -> None:
        self.failure: BaseException | None = None
        """The first exception that left a `holding` block."""
        self._stopping = stopping
        self._stop_reason = ""
        self._resign = resign
        self._held = set[LeaseTerm]()
        self._busy = set[LeaseTerm]()
        self._admitted = set[str]()
        """The names of the leases whose jobs count as running: see `admit`."""
        self._is_interrupted = False

    @property
    def held(self) -> tuple[LeaseTerm, ...]:
        """The leases that the life cycle holds, and waits for before it ends."""
        return tuple(self._held)

    def hold(self, lease: LeaseTerm) -> None:
        """Count a lease as held, before another thread enters `holding`."""
        self._held.add(lease)

    @contextlib.contextmanager
    def holding(self, lease: LeaseTerm) -> Iterator[None]:
        """Hold a lease during the block and release it afterwards. An exception in it must stop the life cycle."""
        self.hold(lease)
        self._interrupt_if_stopping(lease)  # after `hold`, so a concurrent `interrupt` finds the lease or is seen here
        try:
            yield
        except BaseException as exc:
            # Record it now: once the lease is gone, the life cycle may end before this thread reports it.
            self.failure = self.failure or exc
            raise
        finally:
            self.release(lease)

    def release(self, lease: LeaseTerm) -> None:
        """Release a lease, and stop waiting for its job."""
        try:
            self._resign(lease)
        finally:  # even if a custom store raises, or the life cycle would wait for this lease forever
            self._held.discard(lease)

    # A shutdown.

    @property
    def busy(self) -> bool:
        """Whether any thread is inside `finishing`, or a job has been admitted."""
        return bool(self._admitted or self._busy)

    @property
    def shutdown_reason(self) -> str:
        """Why a shutdown has begun, or empty."""
        return self._stop_reason

    def admit(self, name: str) -> bool:
        """Count a job as running from before its lease is taken. Return False instead if a shutdown has begun.

        `finish_on_stop` then lets the job start and finish. `finishing` or `cancel_admission` must follow.
        """
        self._admitted.add(name)
        if self._stopping.is_set():  # after `add`, so a concurrent shutdown finds us `busy` or is seen here
            self.cancel_admission(name)
            return False
        return True

    def cancel_admission(self, name: str) -> None:
        """Undo `admit`, because the lease was not won."""
        self._admitted.discard(name)

    @contextlib.contextmanager
    def finishing(self, lease: LeaseTerm) -> Iterator[None]:
        """Mark the block as a job that `finish_on_stop` waits for. During a shutdown, the term ends with the block."""
        self._busy.add(lease)
        self._interrupt_if_stopping(lease)  # after `add`, so a concurrent shutdown finds us `busy` or is seen here
        try:
            yield
        finally:
            self._admitted.discard(lease.name)
            self._busy.discard(lease)
            self._interrupt_if_stopping(lease)

    def start_no_more_jobs(self, reason: str) -> None:
        """Begin a shutdown, but leave running jobs alone. The first reason is kept."""
        self._stop_reason = self._stop_reason or reason
        self._stopping.set()

    def interrupt(self, reason: str) -> None:
        """Begin a shutdown, and set `lost` on every term."""
        self.start_no_more_jobs(reason)
        self._is_interrupted = True
        for lease in self.held:
            lease.ask_to_stop(reason)

    def _interrupt_if_stopping(self, lease: LeaseTerm) -> None:
        may_finish = lease.name in self._admitted and not self._is_interrupted
        if self._stopping.is_set() and not may_finish:
            lease.ask_to_stop(self._stop_reason)
