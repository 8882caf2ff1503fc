"""`Eligibility`: calls a worker's `eligible`, which may raise or hang."""

from collections.abc import Callable
from typing import Protocol

from election import LeaseTerm
from election.clock import Clock
from election.retries import LogThrottle
from politics.runtime.loggers import guarded_logger
from politics.runtime.run.error_text import safe_repr
from politics.runtime.run.outcome import Outcome, classify
from politics.runtime.run.supervisor import JobSupervisor
from politics.runtime.run.user_code import user_code
from politics.runtime.stopping.time_limits import Limits

log = guarded_logger("politics")

SLOW_SECONDS = 10.0
"""A call that takes longer is logged. That is sooner than for other hooks, because it holds up each run."""
MIN_TIME_LIMIT_SECONDS = 60.0
"""The `time_limit` of a quick job says nothing about its `eligible`, so that gets at least this long."""


class _Worker(Protocol):
    group: str

    def eligible(self) -> bool: ...


class Eligibility:
    """Asks a worker whether it may lead. Not thread-safe.

    Args:
        worker: provides `eligible`.
        supervisor: times the calls.
        clock: the candidate's clock.
        time_limit: the job's time limit in seconds, or None.
        is_custom: returns whether `eligible` is the application's own.
    """

    def __init__(
        self,
        worker: _Worker,
        supervisor: JobSupervisor,
        clock: Clock,
        time_limit: float | None,
        is_custom: Callable[[], bool],
    ) -> None:
        self._worker = worker
        self._is_custom = is_custom
        self._supervisor = supervisor
        self._clock = clock
        self._warn_after_seconds = SLOW_SECONDS
        self._errors = LogThrottle(log, clock)
        self._refusals = LogThrottle(log, clock)
        self.is_eligible = True
        """The last answer. Any thread may read it."""
        if time_limit is not None:
            time_limit = max(time_limit, MIN_TIME_LIMIT_SECONDS)
        # `eligible` gets no term that could tell it to stop, so a grace period would not help. Nor would a restart,
        # after which it would hang again.
        self._limits = Limits(time_limit, grace=0.0, on_abandon=self._log_release, stops_worker=False)

    def check_as_standby(self) -> bool:
        """Return whether the worker may lead, and warn if the call hangs."""
        if not self._is_custom():
            return self._check()
        with self._supervisor.timing_hook("eligible", slow_after=self._warn_after_seconds):
            return self._timed_check()

    def check_as_leader(self, lease: LeaseTerm) -> bool:
        """Like `check_as_standby`, but release the lease at the time limit.

        Return False if the term has ended meanwhile.
        """
        if not self._is_custom():  # the default cannot hang, and timing it would wake the overseer every second
            return self._check()
        with self._supervisor.watching_hook("eligible", lease, self._limits, slow_after=self._warn_after_seconds):
            eligible = self._timed_check()
        return eligible and not lease.lost.is_set()

    def _timed_check(self) -> bool:
        """Like `_check`. After a slow call, a warning needs twice its time, since a probe may time out by design."""
        started_at = self._clock.now()
        eligible = self._check()
        seconds = self._clock.now() - started_at
        if seconds >= self._warn_after_seconds:
            self._warn_after_seconds = 2 * seconds
        return eligible

    def _check(self) -> bool:
        """Call `eligible`. An exception counts as False, and is logged at most once a minute."""
        try:
            with user_code(shared=True):  # called several times a second, so clean up only after an error
                eligible = bool(self._worker.eligible())
        except BaseException as exc:
            if classify(exc, stopped=False).fatal:
                raise
            if self._errors.due(safe_repr(exc)):
                log.exception("%s: eligible failed, so this worker will not lead", self._worker.group)
            self.is_eligible = False
            return False
        self._errors.clear()
        if self.is_eligible and not eligible and self._refusals.due("not eligible"):
            log.info("%s: this worker will not lead while its eligible() returns False", self._worker.group)
        self.is_eligible = eligible
        return eligible

    def _log_release(self, outcome: Outcome) -> None:
        message = "%s: eligible has not returned after %.0f s; releasing the lease until it does%s"
        log.error(message, self._worker.group, outcome.seconds, outcome.where)
