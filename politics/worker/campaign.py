"""The election loop: win the lease, run the iterations that are due, release it, and campaign again."""

import functools
import logging
import random
from collections.abc import Callable
from typing import Protocol

from tenacity import RetryCallState, retry_if_exception_type

from election import Candidate, Event, LeasePolicy, LeaseTerm, NotElected
from election.clock import Clock
from election.durations import Duration, to_seconds
from election.errors import BadRecord
from election.events import EventKind
from election.record import Record, State
from election.retries import LogThrottle, backoff, retrying
from election.rules import View, is_own_takeover
from election.term import Note
from politics.peers.peer import Peer
from politics.runtime.run import Run
from politics.runtime.time_limits import WorkDeadline
from politics.runtime.user_code import user_code
from politics.worker.agenda import Agenda, Assignment
from politics.worker.attempts import Retry, read_on_error
from politics.worker.executor import AgendaExecutor, Work
from politics.worker.history.recorder import RunRecorder
from politics.worker.history.writer import HistoryWriter
from politics.worker.preference import Preference
from politics.worker.slots import FAILURES_BEFORE_YIELDING, Rivals, failure_backoff, should_yield
from politics.worker.term import Term

log = logging.getLogger("politics")

MAX_RETRY_PAUSE_SECONDS = 60.0
"""The longest backoff after a failure that will be retried. Shorter slots shorten it."""
ITERATION_OVER_REASON = "the slot is over"
"""An event `reason`, so its wording is API. The log calls a slot an iteration."""
SLOW_HOOK_SECONDS = 60.0
"""A hook that runs longer than this is logged."""


class Worker(Protocol):
    """The settings and hooks that a run needs from its `TokenWorker`."""

    group: str
    iteration_length: Duration
    grace: Duration
    on_failover: str
    on_error: str | Retry
    finish_on_stop: bool
    leader_priority: int
    policy: LeasePolicy

    def eligible(self) -> bool: ...

    def on_elected(self, term: Term) -> None: ...

    def on_lost(self, term: Term) -> None: ...

    def on_event(self, event: Event) -> object: ...


class Announcer(Protocol):
    """Advertises this worker and discovers its peers. No method blocks or raises."""

    def join(self) -> None: ...

    def leave(self) -> None: ...

    def set_term(self, term: LeaseTerm | None) -> None: ...

    def peers(self) -> tuple[Peer, ...]: ...


class LeaseRun(Run):
    """A run that repeatedly campaigns for one lease. A subclass implements `_plan` and `_serve`.

    Unlike `MultiLeaseRun`, which polls many leases in one request, it sleeps until a change notification arrives or
    the lease may have expired.

    Args:
        group: the lease name.
        grace, clock: see `Run`.
        rng: returns a random number in [0, 1), for retry jitter.
    """

    def __init__(self, group: str, grace: float, clock: Clock, rng: Callable[[], float] = random.random) -> None:
        super().__init__(group, grace, clock)
        self._candidate: Candidate | None = None
        self._rng, self._bad_record = rng, LogThrottle(log, clock)

    def _campaign(self) -> None:
        """Win and serve terms until the run is stopped. An unreadable record is logged and retried."""
        assert self._candidate
        candidate, policy = self._candidate, self._candidate.policy
        while not self._stop.is_set():
            with_retries = retrying(
                self._clock,
                first=policy.poll,
                longest=policy.longest_pause,
                retry=retry_if_exception_type(BadRecord),
                wake=self._stop,
                before_sleep=self._log_bad_record,
                rng=self._rng,
            )
            try:
                lease = with_retries(candidate.campaign, plan=self._plan, stop=self._stop)
            except NotElected:
                return
            self._bad_record.clear()
            pause = self._serve(lease)
            self.hangs = False
            if pause:
                self._clock.wait(self._stop, pause)

    def _plan(self, view: View) -> Note | None:
        """Return the metadata to write when taking the lease now, or None to stand by. Called on every poll."""
        raise NotImplementedError

    def _serve(self, lease: LeaseTerm) -> float:
        """Serve one term inside `_holding`. Return the seconds to wait before campaigning again."""
        raise NotImplementedError

    def _log_bad_record(self, state: RetryCallState) -> None:
        error = str(state.outcome.exception()) if state.outcome else ""
        if self._bad_record.due(error):
            log.error("%s: cannot take part in the election: %s", self.group, error)

    # Called on any thread.

    @property
    def lead(self) -> LeaseTerm | None:
        """The current term, or None while this run is not the leader."""
        return next(iter(tuple(self._held)), None)

    def ask_to_stop(self, reason: str) -> None:
        """Ask the job to stop, or interrupt the campaign."""
        super().ask_to_stop(reason)
        if self._candidate:
            self._candidate.nudge()

    def _abandon(self, lease: LeaseTerm) -> None:
        """Abandon the job. A foreground run exits the process; a background run resumes once the job returns."""
        super()._abandon(lease)
        self.hangs = True
        if self.foreground:
            self._end_process()
            self._finish()


class TokenRun(LeaseRun):
    """The run of a `TokenWorker`. One thread campaigns and calls the job and the hooks, so they need no locks.

    Args:
        worker: provides the settings and hooks.
        work: the job, called once per iteration on the leader.
        agenda: determines which iteration is due.
        candidate: campaigns for the group's lease.
        clock: the candidate's clock.
        announcer: advertises the worker, or None.
        rng: returns a random number in [0, 1), for retry jitter.
        history: writes the run history.
        limit: the job's time limit in seconds, or None.
    """

    rehearsed = True

    def __init__(
        self,
        worker: Worker,
        work: Work,
        agenda: Agenda,
        candidate: Candidate,
        *,
        clock: Clock,
        announcer: Announcer | None,
        rng: Callable[[], float],
        history: HistoryWriter,
        limit: float | None = None,
    ) -> None:
        super().__init__(worker.group, to_seconds(worker.grace, "grace"), clock, rng)
        self.announcer, self.finish_on_stop = announcer, worker.finish_on_stop
        self._preference = Preference(worker.leader_priority, clock)
        self._worker, self._candidate, self._agenda = worker, candidate, agenda
        self._assignment: Assignment | None = None
        self._me, self._rivals, self._logged_units = candidate.id, Rivals(candidate.id), set[str]()
        self._eligible_errors = LogThrottle(log, clock)
        self._iteration_length = to_seconds(worker.iteration_length, "iteration_length")
        self._yield_seconds = 0.0
        """How long a free lease is left to other workers, because the job keeps failing here."""
        self._offered_to_standby = False
        """Whether the lease was released because `on_elected` raised, and the hook has not succeeded since."""
        self._recorder = RunRecorder(worker.group, history, lambda event: worker.on_event(event))
        self.call_when_finished(history.close)
        self._executor = AgendaExecutor(
            worker.group,
            work,
            agenda,
            clock,
            retry=read_on_error(worker.on_error),
            on_event=self._recorder.on_event,
            rng=rng,
        )
        self._executor.deadline_for = functools.partial(self._watch, limit=limit)

    # The main path, in the order in which it runs.

    def _main(self) -> None:
        log.info("%s: waiting to be elected", self.group)
        if self.announcer:
            self.announcer.join()
        self._campaign()

    def _plan(self, view: View) -> Note | None:
        """Choose the first iteration, so that one compare-and-swap both takes the lease and records it."""
        self._agenda.learn(view, self._me)
        self._recorder.observe(view, self._me)
        self._rivals.observe(view.record)
        self._log_leader(view.record)
        eligible = not self._stop.is_set() and self._is_eligible()
        self._preference.observe(view.record, eligible=eligible)
        if not eligible:
            return None
        if self._assignment is None or not is_own_takeover(view, self._me):
            self._bid(view.record)
            if self._makes_way(view):
                return None
            self._assignment = self._agenda.take(view)
        return self._assignment.note

    def _serve(self, lease: LeaseTerm) -> float:
        """Lead for one term: call `on_elected`, run the iterations, release the lease, and call `on_lost`."""
        assignment, elected_at = self._assignment, self._clock.now()
        assert assignment is not None
        term = Term(lease, assignment)
        with self._holding(lease):  # releases the lease on exit
            self._announce(lease)
            self._log_elected(term)
            self._executor.hook_error = self._call_hook(self._worker.on_elected, term)
            if self._executor.hook_error:
                self._preference.count_run(self._failures())
            yielded = not self._releases_to_standby(assignment) and self._run_iterations(lease, assignment)
            was_asked = bool(lease.reason)  # e.g. by `politics resign`
            reason = lease.reason or self._end_reason(lease, yielded)
            has_bid = self._preference.end_term(lease, again=not self._agenda.keeps_lease)
        self._announce(None)
        self._log_ended(term, self._clock.now() - elected_at, reason)
        self._call_hook(self._worker.on_lost, term)  # after the release, because it may be slow
        pause = self._pause_after_term(was_asked)
        return 0.0 if has_bid else pause

    def _run_iterations(self, lease: LeaseTerm, assignment: Assignment | None) -> bool:
        """Run one iteration, or several if the agenda keeps the lease. Return whether failures made us yield."""
        executor, agenda = self._executor, self._agenda
        earlier_failures = executor.failures
        while assignment and self._run_iteration(lease, assignment):
            if executor.hook_error and assignment.run and agenda.keeps_lease:
                break
            # Only a failure in this term counts: a worker that is re-elected immediately has not run anything yet.
            if executor.failures > earlier_failures and self._should_yield():
                return True
            if not executor.wait_for_next(lease, unless=self._preference.is_outbid) or not self._stays_leader(lease):
                break
            assignment = executor.next(lease)
        return False

    def _run_iteration(self, lease: LeaseTerm, assignment: Assignment) -> bool:
        """Serve one assignment. Return False if leadership ended first, or it is left to the next leader."""
        with self._running_job(lease), self._recorder.recording(assignment):
            served = self._executor.serve(lease, assignment)
        if assignment.run:
            self._preference.count_run(self._failures())
        return served

    def _pause_after_term(self, was_asked: bool) -> float:
        """Return the seconds to wait before campaigning again, and update `_yield_seconds`."""
        poll, length, pause = self._worker.policy.poll, self._iteration_length, 0.0
        rivals, failures = self._rivals.may_exist(has_peers=was_asked or self._has_peers()), self._executor.failures
        if rivals:  # each slot is a new race, so let the standbys poll first
            pause = min(1.2 * poll, length / 4)
        if self._executor.will_retry:  # the slot may succeed on another worker
            max_pause = max(poll, min(MAX_RETRY_PAUSE_SECONDS, length))
            pause += backoff(failures, self._rng(), first=2 * poll, longest=max_pause)
        max_yield = min(self._worker.policy.ttl, length) / 2
        yields = self._executor.hook_error or should_yield(failures, rivals=rivals)
        self._yield_seconds = failure_backoff(self._failures(), poll=poll, longest=max_yield) if yields else 0.0
        return pause

    def _end(self) -> None:
        if self.announcer:
            self.announcer.leave()
        super()._end()

    # Making way for other workers.

    def _bid(self, record: Record | None) -> None:
        """Ask the current leader for the lease, if this worker is preferred. A free lease needs no bid."""
        if self._candidate and record and record.state is State.HELD:
            self._preference.bid(self._candidate)

    def _makes_way(self, view: View) -> bool:
        """Return whether to leave a free lease to a preferred worker, or to one on which the job does not fail."""
        policy, longest = self._worker.policy, self._iteration_length / 2
        delay = self._preference.delay(view.record, self._yield_seconds, poll=policy.poll, longest=longest)
        return bool(delay) and self._clock.now() < view.free_at(policy) + delay

    def _stays_leader(self, lease: LeaseTerm) -> bool:
        return self._agenda.keeps_lease and not self._preference.is_outbid(lease) and self._is_eligible()

    # Hooks and failures.

    def _failures(self) -> int:
        """Return the number of consecutive failures. An `on_elected` that raises counts as enough to yield."""
        return max(self._executor.failures, FAILURES_BEFORE_YIELDING if self._executor.hook_error else 0)

    def _call_hook(self, hook: Callable[[Term], None], term: Term) -> str:
        """Call a hook, and warn if it is slow. If it raises, log that and return a description of the error."""
        name = getattr(hook, "__name__", "a hook")

        def warn(seconds: float, where: str) -> None:
            log.warning("%s: %s has been running for %.0f s%s", self.group, name, seconds, where)

        watch = WorkDeadline(
            self._watchdog, term._lease, due=SLOW_HOOK_SECONDS, limit=None, grace=self.grace, warn=warn
        )
        try:
            with user_code(), watch:
                hook(term)
        except Exception as exc:
            log.exception("%s: %s failed", self._worker.group, name)
            return f"{name} raised {type(exc).__name__}"
        return ""

    def _is_eligible(self) -> bool:
        """Call `eligible`. An exception counts as False, and is logged at most once a minute."""
        try:
            with user_code(shared=True):  # called several times a second, so clean up only after an error
                eligible = bool(self._worker.eligible())
        except Exception as exc:
            if self._eligible_errors.due(repr(exc)):
                log.exception("%s: eligible failed, so this worker will not lead", self._worker.group)
            return False
        self._eligible_errors.clear()
        return eligible

    def _releases_to_standby(self, assignment: Assignment) -> bool:
        """Return whether to release the lease without running the job, because `on_elected` has raised.

        This happens once. If no standby takes over, or the next leader would skip the job, it runs here anyway and is
        recorded as failed.
        """
        failed, offered = bool(self._executor.hook_error), self._offered_to_standby
        self._offered_to_standby = failed
        return failed and not offered and (not assignment.run or self._worker.on_failover == "rerun")

    def _should_yield(self) -> bool:
        return should_yield(self._executor.failures, rivals=self._rivals.seen or self._has_peers())

    def _has_peers(self) -> bool:
        return bool(self.announcer and self.announcer.peers())

    # Jobs that do not stop.

    def _watch(self, term: Term, *, limit: float | None) -> WorkDeadline:
        return WorkDeadline(
            self._watchdog,
            term._lease,
            due=self._agenda.until_due(),
            limit=limit,
            grace=self.grace,
            warn=functools.partial(self._executor.warn, term),
            give_up=functools.partial(self._abandon_work, term),
        )

    def _abandon_work(self, term: Term, seconds: float, where: str) -> None:
        self._executor.give_up(term, seconds, where)
        if lease := self.lead:
            self._abandon(lease)
            self._announce(None)

    def give_up(self) -> bool:
        """Release the lease although the job is still running. Return False if we are not the leader."""
        if released := super().give_up():
            self._announce(None)
        return released

    # Reporting.

    def _announce(self, lease: LeaseTerm | None) -> None:
        if self.announcer:
            self.announcer.set_term(lease)

    def _log_elected(self, term: Term) -> None:
        event = Event(EventKind.ELECTED, self.group, term.fence, **term.event_fields)
        message = f"elected leader (fence {term.fence}, {term.label})"
        log.info("%s: %s", self.group, message, extra=event.fields)
        self._print_if_no_logging(message)

    def _log_ended(self, term: Term, seconds: float, reason: str) -> None:
        event = Event(EventKind.ENDED, self.group, term.fence, **term.event_fields, seconds=seconds, reason=reason)
        message = "%s: leadership ended after %.1f s (fence %d): %s"
        why = "the iteration is over" if reason == ITERATION_OVER_REASON else reason
        log.info(message, self.group, seconds, term.fence, why, extra=event.fields)

    def _end_reason(self, lease: LeaseTerm, yielded: bool) -> str:
        """Return why we end the term voluntarily. These strings are the `reason` of an event, so they are API."""
        if self._executor.hook_error:
            return self._executor.hook_error
        if self._executor.will_retry:
            return "the work failed"
        if yielded:
            return f"its work has failed {self._executor.failures} times in a row, and others may try"
        if self._preference.is_outbid(lease):
            return "a preferred worker is available"
        return "not eligible any more" if self._agenda.keeps_lease else ITERATION_OVER_REASON

    def _log_leader(self, record: Record | None) -> None:
        """Log the first leader that we see. Warn once if a leader uses slots and we use a schedule, or vice versa."""
        if record is None or record.state is not State.HELD or record.holder == self._me:
            return
        if not self._logged_units:
            log.info("%s: the leader is %s (process %d)", self.group, record.host, record.pid)
        ours, settings = self._agenda.unit, {"slot": "iteration_length", "tick": "a schedule"}
        for theirs in settings.keys() & record.note.keys() - {ours, *self._logged_units}:
            log.warning(
                "%s: the leader on %s (process %d) uses %s, but this worker uses %s. This is normal during an upgrade. "
                "If they are different applications, give them different groups, or they will take each other's turns",
                *(self.group, record.host, record.pid, settings[theirs], settings[ours]),
            )
            self._logged_units.add(theirs)
        self._logged_units.add(ours)
