"""What a leader does with one slot or tick: it runs the work, writes its end into the record, and reports it."""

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
from election.errors import BadRecord
from election.events import EventKind, OnEvent, emit_event
from election.retries import LogThrottle, retrying
from election.term import Note
from politics.runtime.time_limits import TIME_LIMIT_EXCEEDED, TimeLimitExceeded, WorkAbandoned
from politics.runtime.user_code import MainThreadEnded, WorkNeverRan, failed_due_to_shutdown, is_success_exit, run_work
from politics.worker.agenda import Agenda, Assignment, SkippedWork
from politics.worker.slots import is_done
from politics.worker.term import Term

log = logging.getLogger("politics")

Work = Callable[[Term], object]


class WorkExecutor:
    """Runs work under a term, and reports how it ended. One thread uses it.

    Args:
        group: the group.
        work: called with each term.
        clock: the candidate's clock.
        retry: whether work that raised an error is to be run again, by any process.
        on_event: called with each event.
        kinds: which events to report in the place of those of slots.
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
        """How many times in a row the work has failed."""
        self.error = ""
        """How the last work has failed; empty if it has not."""
        self.will_retry = False
        """Whether the last work has failed, and is to be run again by any process."""
        self.exit: SystemExit | None = None
        """What the work has raised to exit with status 0. The work is done: write that, and then raise this."""
        self.deadline_for: Callable[[Term], AbstractContextManager[object]] = lambda _term: contextlib.nullcontext()
        """Returns the block in which the work runs, such as a `WorkWatch`, which calls `warn` and `give_up`."""
        self._group, self._work, self._clock = group, work, clock
        self._retry, self._on_event, self._kinds = retry, on_event, kinds or {}

    def perform(self, term: Term) -> tuple[bool, bool]:
        """Run the work; return whether it is done, and whether it failed."""
        again = ", which an earlier leader may have begun" if term.takeover else ""
        begun, about, names = self._clock.now(), (self._group, term.label), term.event_fields
        self.will_retry, self.error = False, ""
        try:
            started = self._happened(EventKind.SLOT_STARTED, term.fence, names, takeover=term.takeover)
            term.check()  # it may have ended before this, or while the event was reported
            log.info("%s: %s runs%s (fence %d)", *about, again, term.fence, extra=started)
            self._do(term)
            ended = self._happened(EventKind.SLOT_DONE, term.fence, names, seconds=self._clock.now() - begun)
            log.debug("%s: %s is done", *about, extra=ended)
        except WorkAbandoned:
            log.warning("%s: the work of %s has returned at last, after %.1f s", *about, self._clock.now() - begun)
            return False, False
        except LeadershipLost as exc:
            seconds, reason = self._clock.now() - begun, str(exc)
            lost = self._happened(EventKind.SLOT_INTERRUPTED, term.fence, names, seconds=seconds, reason=reason)
            log.warning("%s: %s was interrupted: %s", *about, exc, extra=lost)
            if not term.lost.is_set():  # it was another lease: without a pause we would be elected at once
                self.failures, self.will_retry = self.failures + 1, True
            return False, False
        except (WorkNeverRan, MainThreadEnded, SystemExit, KeyboardInterrupt) as exc:
            # The worker ends: work that never ran would not run in any slot, and work that calls sys.exit(3) wants it.
            # The next leader runs this again.
            reason = f"the worker ends: {exc!r}"
            seconds = self._clock.now() - begun
            self._happened(EventKind.SLOT_INTERRUPTED, term.fence, names, seconds=seconds, reason=reason)
            raise
        except BaseException as exc:  # some errors are no Exception: a panic in Rust, a timeout of gevent
            reason = "".join(traceback.format_exception_only(exc)).strip()  # also if its own str or repr raises
            seconds = self._clock.now() - begun
            if not isinstance(exc, TimeLimitExceeded) and failed_due_to_shutdown(term, exc):
                lost = self._happened(EventKind.SLOT_INTERRUPTED, term.fence, names, seconds=seconds, reason=reason)
                log.warning("%s: %s was interrupted", *about, extra=lost, exc_info=True)
                return False, False
            return self._fail(term, seconds, reason, exc), True
        self.failures = 0
        return True, False

    def _fail(
        self, term: Term, seconds: float, reason: str, error: BaseException | None = None, more: str = ""
    ) -> bool:
        """Log and report that the work has failed; return whether it counts as done all the same."""
        failed = self._happened(EventKind.SLOT_FAILED, term.fence, term.event_fields, seconds=seconds, reason=reason)
        done = is_done(failed=True, retry=self._retry)
        self.failures, self.will_retry, self.error = self.failures + 1, not done, reason
        what = "failed" if done else "failed, and the next leader runs it again"
        log.error("%s: the work of %s %s%s", self._group, term.label, what, more, extra=failed, exc_info=error)
        return done

    def warn(self, term: Term, seconds: float, where: str) -> None:
        """Log and report that the work still runs although the next slot or tick has come due. Any thread may do so."""
        late = self._happened(EventKind.SLOT_OVERDUE, term.fence, term.event_fields, seconds=seconds)
        text = "%s: the work of %s has been running for %.0f s, and the next one is due%s"
        log.warning(text, self._group, term.label, seconds, where, extra=late)

    def give_up(self, term: Term, seconds: float, where: str) -> bool:
        """Say that the work has failed although it still runs; return whether it counts as done all the same."""
        return self._fail(
            term,
            seconds,
            TIME_LIMIT_EXCEEDED,
            more=f": {TIME_LIMIT_EXCEEDED}, and after {seconds:.0f} s it still runs{where}",
        )

    def _do(self, term: Term) -> None:
        """Do the work. If it exits with status 0, it counts as done: otherwise a restarted process would run it again.

        But if it was asked to stop, it may have exited in the middle because of that.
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

    def _happened(self, kind: EventKind, fence: int, about: Mapping[str, Any], **more: Any) -> dict[str, Any]:
        """Report an event of a slot or tick; return its fields, for the log."""
        return emit_event(self._on_event, Event(self._kinds.get(kind, kind), self._group, fence, **about, **more))


class AgendaExecutor(WorkExecutor):
    """Does what the agenda of a group says, while its lease is held. One thread uses it.

    Args:
        group: the group.
        work: called with the `Term` of each slot or tick that is run.
        agenda: what there is to do.
        clock: the candidate's clock.
        retry: whether the next leader runs work again that has raised an error.
        on_event: called with each event.
        rng: returns a random number, at least 0 and less than 1, for the jitter of retries.
    """

    def __init__(
        self,
        group: str,
        work: Work,
        agenda: Agenda,
        clock: Clock,
        *,
        retry: bool,
        on_event: OnEvent,
        rng: Callable[[], float],
    ) -> None:
        super().__init__(group, work, clock, retry=retry, on_event=on_event)
        self._agenda, self._rng = agenda, rng
        self.hook_error = ""
        """How `on_elected` failed in this term, if it did. Each run of the term is then recorded as failed."""
        self._serving: tuple[LeaseTerm, Assignment] | None = None

    def next(self, lead: LeaseTerm) -> Assignment | None:
        """Return what to do now, after it was written into the record; None if leadership ended first.

        If an operator has given orders at the same moment, this decides again. So a pause that `politics pause` has
        confirmed also stops the tick that was just being written, since its work has not begun.
        """
        again = False
        while True:
            orders = lead.orders
            assignment = self._agenda.next(orders)
            if (assignment.needs_write or again) and not self.record(lead, assignment):
                return None
            if lead.orders == orders:
                return assignment
            again = True

    def serve(self, lead: LeaseTerm, assignment: Assignment) -> bool:
        """Do what is written in the record; return False if leadership ended first, or the work is left to others.

        Raises:
            SystemExit: the work has raised it. If its status is 0, the record says that the work is done.
        """
        self._report(lead, assignment.skipped)
        self._agenda.begin(assignment)
        if not assignment.run:
            return True
        self._serving = lead, assignment
        # Recorded before the job starts, because the job may run for as long as the term lasts.
        if self.hook_error and not self.record(lead, self._agenda.retry(assignment, self.hook_error)):
            return False
        done, failed = self.perform(Term(lead, assignment))
        if failed and not done:  # only for people: the record says already that this is to be run again
            self.record(lead, self._agenda.retry(assignment, self.error))
        ended = done and self._end()
        if self.exit:
            raise self.exit
        return ended

    def give_up(self, term: Term, seconds: float, where: str) -> bool:
        """The same. If it counts as done, write that into the record."""
        return super().give_up(term, seconds, where) and self._end()

    def _end(self) -> bool:
        """Write that the work has ended; return False if leadership ended first.

        This is done before anything can end our term. Otherwise the next leader would run a short job again.
        """
        assert self._serving
        lead, assignment = self._serving
        ended = self._agenda.end(assignment, self.error or self.hook_error)
        if not self.record(lead, ended):
            return False
        self._report(lead, ended.skipped)
        self._agenda.begin(ended)
        return True

    def _report(self, lead: LeaseTerm, skipped: tuple[SkippedWork, ...]) -> None:
        """Log what is not run, and report it."""
        for each in skipped:
            kind = EventKind.SLOT_FAILED if each.failed else EventKind.SLOTS_SKIPPED
            fields = self._happened(kind, lead.fence, each.event_fields) if each.event_fields else None
            log.log(logging.ERROR if each.failed else logging.WARNING, "%s: %s", self._group, each.text, extra=fields)

    def record(self, lead: LeaseTerm, assignment: Assignment) -> bool:
        """Write the assignment into the record, as `write_metadata` does."""
        return write_metadata(lead, assignment.note, assignment.label, self._clock, self._rng)


def write_metadata(lead: LeaseTerm, note: Note, label: str, clock: Clock, rng: Callable[[], float]) -> bool:
    """Write metadata into the record of a lease, however long the store takes; return False if leadership ended first.

    Args:
        lead: the lease.
        note: the metadata.
        label: what the log calls it.
        clock: the lease's.
        rng: returns a random number, at least 0 and less than 1, for the jitter of retries.
    """
    try:
        lead.proclaim(note)
        return True
    except LeadershipLost:
        return False
    except (StoreUnavailable, BadRecord) as exc:
        failed = [exc]

    def write() -> None:
        """Raise the error of the first try, which was made without tenacity to be fast. After that, write."""
        if failed:
            raise failed.pop()
        lead.proclaim(note)

    about, silence = (lead.name, label), LogThrottle(log, clock)

    def say(state: RetryCallState) -> None:
        if silence.due("silence") and state.outcome:
            log.warning("%s: %s cannot be recorded yet: %s", *about, state.outcome.exception())

    again = retrying(
        clock,
        first=lead.policy.retry_every,
        longest=lead.policy.longest_pause,
        retry=retry_if_exception_type((StoreUnavailable, BadRecord)),
        wake=threading.Event(),  # which nobody sets: a stop must not keep the end of the work out of the record
        stop=lambda _state: not lead.valid,
        before_sleep=say,
        remaining=lead.remaining,
        rng=rng,
    )
    with contextlib.suppress(StoreUnavailable, BadRecord, LeadershipLost):
        again(write)
        if silence.over():
            log.info("%s: %s is recorded now", *about)
        return True
    return False
