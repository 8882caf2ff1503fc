"""`LockWait`: a job's wait for a lock, which `loop_checks.py` stops like a loop of the job's own."""

from collections.abc import Callable

from election.locks.waiting import WaitStrategy


class LockWait(WaitStrategy):
    """One acquisition on a job's thread.

    Args:
        stop_job: raises, unless the job is cleaning up.
        has_lost_lease: returns whether the job has lost a lease that it needs.
    """

    def __init__(self, stop_job: Callable[[], None], has_lost_lease: Callable[[], bool]) -> None:
        super().__init__()
        self._stop_job = stop_job
        self._has_lost_lease = has_lost_lease
        self._is_stopped = False
        self._has_paused = False

    def stop(self) -> None:
        """Have the job raise instead of beginning the lock's block. Thread-safe."""
        self._is_stopped = True
        self.wake()

    def pause(self, seconds: float) -> None:
        """Sleep, and from now on count as waiting. A lock that is free is just a step of the job's current item."""
        self._has_paused = True
        super().pause(seconds)

    def _check_caller(self) -> None:
        # A process that has been frozen may win the lock before any other thread notices that the lease is gone.
        if self._is_stopped or (self._has_paused and self._has_lost_lease()):
            self._stop_job()
