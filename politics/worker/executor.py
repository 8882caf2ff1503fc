"""Runs one iteration on the leader: calls the job, records the result in the lease, and emits its events."""

import contextlib
import functools
import logging
import threading
import traceback
from collections.abc import Callable, Mapping
from contextlib import AbstractContextManager
from typing import Any

from tenacity import RetryCallState, retry_if_exception_type

from election import Event, LeadershipLost, LeaseTerm, StoreUnavailable
from election.clock import Clock
from election.durations import YEAR_SECONDS, to_seconds
from election.errors import BadRecord
from election.events import EventKind, OnEvent, emit_event
from election.retries import LogThrottle, backoff, retrying
from election.term import Note
from politics.runtime.time_limits import TIME_LIMIT_EXCEEDED, TimeLimitExceeded, WorkAbandoned
from politics.runtime.user_code import MainThreadEnded, WorkNeverRan, failed_due_to_shutdown, is_success_exit, run_work
from politics.worker.agenda import COMMAND_CHECK_SECONDS, Agenda, Assignment, SkippedWork
from politics.worker.attempts import Retry
from politics.worker.slots import is_done
from politics.worker.term import Term

log = logging.getLogger("politics")

Work = Callable[[Term], object]


class WorkExecutor:
    """Calls a job and reports its outcome. Not thread-safe.

    Args:
        group: the group name.
        work: the job.
        clock: the candidate's clock.
        retry: whether a job that raises is run again, by any process.
        on_event: called with each event.
        kinds: event kinds to emit instead of the slot events.
    """

    def __init__(
        self,
        group: str,
        work: Work,
        clock: Clock,
        *,
        retry: bool,
        on_event: OnEvent,
        kinds: Mapping[EventKind, EventKind] | None = None,
    ) -> None:
        self.failures = 0
        """The number of consecutive failures."""
        self.error = ""
        """The last run's error, or an empty string."""
        self.will_retry = False
        """Whether the last run failed and will be retried, by any process."""
        self.exit: SystemExit | None = None
        """The job's `sys.exit(0)`. It is re-raised after the iteration has been recorded as done."""
        self.deadline_for: Callable[[Term], AbstractContextManager[object]] = lambda _term: contextlib.nullcontext()
        """Returns a context manager around the job, normally a `WorkDeadline` that calls `warn` and `give_up`."""
        self._group, self._work, self._clock = group, work, clock
        self._retry, self._on_event, self._kinds = retry, on_event, kinds or {}

    def perform(self, term: Term) -> tuple[bool, bool]:
        """Run the job. Return whether the iteration is done, and whether the job failed."""
        detail = ", which a previous leader may have started" if term.takeover else ""
        detail += f", attempt {term.attempt}" if term.attempt > 1 else ""
        started_at, group, label = self._clock.now(), self._group, term.label

        def emit_end(kind: EventKind, **details: Any) -> dict[str, Any]:
            return self._emit(kind, term.fence, term.event_fields, seconds=self._clock.now() - started_at, **details)

        self.will_retry, self.error = False, ""
        try:
            fields = self._emit(EventKind.SLOT_STARTED, term.fence, term.event_fields, takeover=term.takeover)
            term.check()  # the term may have ended already, or during `on_event`
            log.info("%s: running %s%s (fence %d)", group, label, detail, term.fence, extra=fields)
            self._call_job(term)
            log.debug("%s: %s is done", group, label, extra=emit_end(EventKind.SLOT_DONE))
        except WorkAbandoned:
            log.warning("%s: abandoned %s finally returned after %.1f s", group, label, self._clock.now() - started_at)
            return False, False
        except LeadershipLost as exc:
            fields = emit_end(EventKind.SLOT_INTERRUPTED, reason=str(exc))
            log.warning("%s: %s was interrupted: %s", group, label, exc, extra=fields)
            if not term.lost.is_set():  # the job lost some other lease; back off, or we would rerun it immediately
                self.failures, self.will_retry = self.failures + 1, True
            return False, False
        except (WorkNeverRan, MainThreadEnded, SystemExit, KeyboardInterrupt) as exc:
            # The job can never run here, or has asked to exit. The worker stops, and the next leader reruns the job.
            emit_end(EventKind.SLOT_INTERRUPTED, reason=f"the worker ends: {exc!r}")
            raise
        except BaseException as exc:  # a Rust panic or a gevent timeout is not an Exception
            reason = "".join(traceback.format_exception_only(exc)).strip()  # works even if `__str__` raises
            seconds = self._clock.now() - started_at
            if not isinstance(exc, TimeLimitExceeded) and failed_due_to_shutdown(term, exc):
                kind = EventKind.SLOT_INTERRUPTED
                fields = self._emit(kind, term.fence, term.event_fields, seconds=seconds, reason=reason)
                log.warning("%s: %s was interrupted", group, label, extra=fields, exc_info=True)
                return False, False
            return self._fail(term, seconds, reason, exc), True
        self.failures = 0
        return True, False

    def _call_job(self, term: Term) -> None:
        """Call the job. `sys.exit(0)` counts as success, or a restarted process would repeat the iteration.

        It does not count if the job was asked to stop, because the job may then have exited halfway.
        """
        try:
            with self.deadline_for(term):
                run_work(functools.partial(self._work, term), self._group, term.label)
        except SystemExit as exc:
            if not is_success_exit(exc) or term.lost.is_set():
                raise
            self.exit = exc
        except KeyboardInterrupt as exc:
            if not failed_due_to_shutdown(term, exc):
                raise
            raise LeadershipLost("Ctrl-C has ended a child process of the work") from exc

    def _fail(
        self, term: Term, seconds: float, reason: str, error: BaseException | None = None, detail: str = ""
    ) -> bool:
        """Report a failure. Return whether the iteration still counts as done."""
        fields = self._emit(EventKind.SLOT_FAILED, term.fence, term.event_fields, seconds=seconds, reason=reason)
        done = is_done(failed=True, retry=self._retry)
        self.failures, self.will_retry, self.error = self.failures + 1, not done, reason
        outcome = "failed" if done else "failed, and the next leader will retry it"
        log.error("%s: %s %s%s", self._group, term.label, outcome, detail, extra=fields, exc_info=error)
        return done

    def warn(self, term: Term, seconds: float, where: str) -> None:
        """Report that the job is still running although the next iteration is due. Thread-safe."""
        fields = self._emit(EventKind.SLOT_OVERDUE, term.fence, term.event_fields, seconds=seconds)
        message = "%s: %s has been running for %.0f s, and the next one is due%s"
        log.warning(message, self._group, term.label, seconds, where, extra=fields)

    def give_up(self, term: Term, seconds: float, where: str) -> bool:
        """Report a job that ignored its time limit as failed. Return whether the iteration still counts as done."""
        detail = f": time limit exceeded, and still running after {seconds:.0f} s{where}"
        return self._fail(term, seconds, TIME_LIMIT_EXCEEDED, detail=detail)

    def _emit(self, kind: EventKind, fence: int, fields: Mapping[str, Any], **details: Any) -> dict[str, Any]:
        """Emit an event, and return its fields for the log record."""
        event = Event(self._kinds.get(kind, kind), self._group, fence, **fields, **details)
        return emit_event(self._on_event, event)


class AgendaExecutor(WorkExecutor):
    """Runs an agenda's assignments while the lease is held, and records them in it. Not thread-safe.

    Args:
        agenda: determines which iteration is due.
        rng: returns a random number in [0, 1), for retry jitter.
        retry: as for `WorkExecutor`, or a policy for bounded retries.
        group, work, clock, on_event: see `WorkExecutor`.
    """

    def __init__(
        self,
        group: str,
        work: Work,
        agenda: Agenda,
        clock: Clock,
        *,
        retry: bool | Retry,
        on_event: OnEvent,
        rng: Callable[[], float],
    ) -> None:
        super().__init__(group, work, clock, retry=retry is True, on_event=on_event)
        self._agenda, self._rng = agenda, rng
        self._retry_policy = retry if isinstance(retry, Retry) else None
        self.hook_error = ""
        """How `on_elected` failed in this term, if it did. Each run of the term is then recorded as failed."""
        self._serving: tuple[LeaseTerm, Assignment] | None = None

    def serve(self, lease: LeaseTerm, assignment: Assignment) -> bool:
        """Run an assignment that is already in the record, and record its result.

        Returns:
            False if leadership ended first, or if the iteration is left to the next leader.

        Raises:
            SystemExit: the job raised it. With status 0, the iteration has been recorded as done.
        """
        self._report_skipped(lease, assignment.skipped)
        self._agenda.begin(assignment)
        if not assignment.run:
            return True
        self._serving = lease, assignment
        # Recorded before the job starts, because the job may run for as long as the term lasts.
        if self.hook_error and not self.record(lease, self._agenda.retry(assignment, self.hook_error)):
            return False
        done, failed = self.perform(Term(lease, assignment))
        if failed and not done:  # only for monitoring: the record already shows the iteration as unfinished
            self.record(lease, self._agenda.retry(assignment, self.error))
        recorded = done and self._record_end()
        if self.exit:
            raise self.exit
        return recorded

    def _record_end(self) -> bool:
        """Record the iteration as finished. Return False if leadership ended first.

        This must happen before the lease is released, or the next leader would run the iteration again.
        """
        assert self._serving
        lease, assignment = self._serving
        policy = self._retry_policy if self.error else None
        retry_in = None
        if policy and policy.allows_retry(assignment.attempt):
            first = to_seconds(policy.backoff, "backoff")
            retry_in = backoff(assignment.attempt, self._rng(), first=first, longest=YEAR_SECONDS)
        ended = self._agenda.end(assignment, self.error or self.hook_error, retry_in)
        if not self.record(lease, ended):
            return False
        if ended.retry_pending:
            log.warning("%s: retrying %s in %.1f s", self._group, assignment.label, retry_in)
        elif policy:
            why = "no retries are left" if retry_in is None else "the next run is due before the retry"
            log.error(
                "%s: giving up on %s after attempt %d: %s", self._group, assignment.label, assignment.attempt, why
            )
        self._report_skipped(lease, ended.skipped)
        self._agenda.begin(ended)
        return True

    def wait_for_next(self, lease: LeaseTerm, *, unless: Callable[[LeaseTerm], bool] = lambda _lease: False) -> bool:
        """Wait until the next assignment is due or triggered, or `unless` holds. Return False if leadership ended."""
        while not (self._agenda.is_triggered(lease.orders) or unless(lease)):
            seconds = self._agenda.seconds_until_next()
            if lease.lost.wait(min(seconds, COMMAND_CHECK_SECONDS)) or seconds <= COMMAND_CHECK_SECONDS:
                break
        return not lease.lost.is_set()

    def next(self, lease: LeaseTerm) -> Assignment | None:
        """Record and return the next assignment, or None if leadership ended first.

        The decision is repeated if an operator command arrives during the write. A pause that `politics pause` has
        confirmed therefore also stops the tick that was being written, whose job has not started.
        """
        rewrite = False
        while True:
            orders = lease.orders
            assignment = self._agenda.next(orders)
            if (assignment.needs_write or rewrite) and not self.record(lease, assignment):
                return None
            if lease.orders == orders:
                return assignment
            rewrite = True

    def record(self, lease: LeaseTerm, assignment: Assignment) -> bool:
        """Write an assignment to the lease record. Return False if leadership ended first."""
        return write_metadata(lease, assignment.note, assignment.label, self._clock, self._rng)

    def give_up(self, term: Term, seconds: float, where: str) -> bool:
        """Report the job as failed, and record the iteration if it counts as done."""
        return super().give_up(term, seconds, where) and self._record_end()

    def _report_skipped(self, lease: LeaseTerm, skipped: tuple[SkippedWork, ...]) -> None:
        for skip in skipped:
            kind = EventKind.SLOT_FAILED if skip.failed else EventKind.SLOTS_SKIPPED
            fields = self._emit(kind, lease.fence, skip.event_fields) if skip.event_fields else None
            log.log(logging.ERROR if skip.failed else logging.WARNING, "%s: %s", self._group, skip.text, extra=fields)


def write_metadata(lease: LeaseTerm, note: Note, label: str, clock: Clock, rng: Callable[[], float]) -> bool:
    """Write metadata to a lease record, retrying while the lease is valid. Return False if leadership ended first.

    Args:
        lease: the current term.
        note: the metadata.
        label: its name in logs.
        clock: the lease's clock.
        rng: returns a random number in [0, 1), for retry jitter.
    """
    try:
        lease.proclaim(note)  # the first attempt bypasses tenacity, for speed
        return True
    except LeadershipLost:
        return False
    except (StoreUnavailable, BadRecord) as exc:
        first_error = [exc]

    def write() -> None:
        if first_error:
            raise first_error.pop()  # so that tenacity backs off before the second attempt
        lease.proclaim(note)

    outage = LogThrottle(log, clock)

    def log_retry(state: RetryCallState) -> None:
        if outage.due("outage") and state.outcome:
            log.warning("%s: cannot record %s yet: %s", lease.name, label, state.outcome.exception())

    with_retries = retrying(
        clock,
        first=lease.policy.retry_every,
        longest=lease.policy.longest_pause,
        retry=retry_if_exception_type((StoreUnavailable, BadRecord)),
        wake=threading.Event(),  # never set: a graceful stop must not prevent the result from being recorded
        stop=lambda _state: not lease.valid,
        before_sleep=log_retry,
        remaining=lease.remaining,
        rng=rng,
    )
    with contextlib.suppress(StoreUnavailable, BadRecord, LeadershipLost):
        with_retries(write)
        if outage.clear():
            log.info("%s: recorded %s", lease.name, label)
        return True
    return False
