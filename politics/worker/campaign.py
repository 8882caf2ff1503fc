"""Runs that campaign for one lease: what they have in common, and that of a `TokenWorker`."""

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
from politics.runtime.user_code import close_stale_django_connections
from politics.worker.agenda import Agenda, Assignment
from politics.worker.executor import AgendaExecutor, Work
from politics.worker.slots import FAILURES_BEFORE_YIELDING, Rivals, failure_backoff, should_yield
from politics.worker.term import Term

log = logging.getLogger("politics")

MAX_RETRY_PAUSE_SECONDS = 60.0
"""The most seconds for which a worker leaves the lease to others after a failure; less if slots are shorter."""


SLOW_HOOK_SECONDS = 60.0
"""Seconds after which the log says that a hook still runs."""


class Worker(Protocol):
    """What a run asks of its `TokenWorker`: settings, and the methods that subclasses override."""

    group: str
    iteration_length: Duration
    grace: Duration
    on_failover: str
    on_error: str
    policy: LeasePolicy

    def eligible(self) -> bool: ...

    def on_elected(self, term: Term) -> None: ...

    def on_lost(self, term: Term) -> None: ...

    def on_event(self, event: Event) -> object: ...


class Announcer(Protocol):
    """Tells the group's other members of this one, and hears them. No method waits or raises."""

    def join(self) -> None: ...

    def leave(self) -> None: ...

    def tell(self, term: LeaseTerm | None) -> None: ...

    def peers(self) -> tuple[Peer, ...]: ...


class LeaseRun(Run):
    """A run that campaigns for one lease, does something while it leads, and then campaigns again.

    It waits for hints and for the moment at which the lease may be free. That is why it is apart from a `LeasePool`,
    which asks one question for many leases, and from a lock, which takes any one of several.

    Args:
        group: the lease.
        grace, clock: see `Run`.
        rng: returns a random number, at least 0 and less than 1, for the jitter of retries.
    """

    def __init__(
        self,
        group: str,
        grace: float,
        clock: Clock,
        rng: Callable[[], float] = random.random,
    ) -> None:
        super().__init__(group, grace, clock)
        self._candidate: Candidate | None = None
        self._rng, self._bad_record = rng, LogThrottle(log, clock)

    @property
    def lead(self) -> LeaseTerm | None:
        """The lease's term, while we lead."""
        return next(iter(tuple(self._held)), None)

    def ask_to_stop(self, reason: str) -> None:
        """Set `lost` for the work, or end the campaign."""
        super().ask_to_stop(reason)
        if self._candidate:
            self._candidate.nudge()

    def _abandon(self, lead: LeaseTerm) -> None:
        """The same. This run campaigns again when the work has returned, unless `process` waits for it alone."""
        super()._abandon(lead)
        self.hangs = True
        if self.foreground:
            self._end_process()
            self._finish()

    # What follows is called on the run's own thread.

    def _plan(self, view: View) -> Note | None:
        """Return the metadata to write if the lease is taken now; None to stand by."""
        raise NotImplementedError

    def _serve(self, lead: LeaseTerm) -> float:
        """Do what there is to do in a term, `_holding` the lease; return for how many seconds others may have it."""
        raise NotImplementedError

    def _campaign(self) -> None:
        """Lead again and again, until we are asked to stop. Log a record that cannot be read, and try again later."""
        assert self._candidate
        candidate, policy = self._candidate, self._candidate.policy
        while not self._stop.is_set():
            again = retrying(
                self._clock,
                first=policy.poll,
                longest=policy.longest_pause,
                retry=retry_if_exception_type(BadRecord),
                wake=self._stop,
                before_sleep=self._complain,
                rng=self._rng,
            )
            try:
                lead = again(candidate.campaign, plan=self._plan, stop=self._stop)
            except NotElected:
                return
            self._bad_record.over()
            pause = self._serve(lead)
            self.hangs = False
            if pause:
                self._clock.wait(self._stop, pause)

    def _complain(self, state: RetryCallState) -> None:
        trouble = str(state.outcome.exception()) if state.outcome else ""
        if self._bad_record.due(trouble):
            log.error("%s: cannot take part in the election: %s", self.group, trouble)


class TokenRun(LeaseRun):
    """The run of a `TokenWorker`. Its own thread campaigns and calls the work and all hooks, so these need no locks.

    Args:
        worker: whose run this is.
        work: called once per slot or tick while we lead.
        agenda: what there is to do, and when.
        candidate: campaigns for the worker's group.
        clock: the candidate's clock.
        announcer: tells the others of us; None: nobody does.
        rng: returns a random number, at least 0 and less than 1, for the jitter of retries.
        aloud: say on standard error that it was elected, once, if nobody has configured a log.
        limit: seconds that the work of a slot or tick may take; None: there is no limit.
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
        aloud: bool = False,
        limit: float | None = None,
    ) -> None:
        super().__init__(worker.group, to_seconds(worker.grace, "grace"), clock, rng)
        self.announcer = announcer
        self._worker, self._candidate, self._aloud = worker, candidate, aloud
        self._agenda = agenda
        self._assignment: Assignment | None = None
        self._me, self._rivals, self._met = candidate.id, Rivals(candidate.id), set[str]()
        self._not_eligible = LogThrottle(log, clock)
        self._back = 0.0
        """Seconds for which a free lease is left to others, since our work fails."""
        self._length = to_seconds(worker.iteration_length, "iteration_length")
        self._offered = False
        """Whether the lease was released because `on_elected` raised, and the hook has not succeeded since."""
        self._executor = AgendaExecutor(
            worker.group,
            work,
            agenda,
            clock,
            retry=worker.on_error == "retry",
            on_event=lambda event: worker.on_event(event),
            rng=rng,
        )
        self._executor.deadline_for = functools.partial(self._watch, limit=limit)

    def give_up(self) -> bool:
        """Hand the lease over although the work still runs; return False if we do not lead."""
        if given_up := super().give_up():
            self._announce(None)
        return given_up

    # What follows is called on the run's own thread.

    def _main(self) -> None:
        log.info("%s: waiting to be elected", self.group)
        if self.announcer:
            self.announcer.join()
        self._campaign()

    def _end(self) -> None:
        if self.announcer:
            self.announcer.leave()
        super()._end()

    def _plan(self, view: View) -> Note | None:
        """Learn the present slot from the record; return what we would write if we took the lease now."""
        self._agenda.learn(view, self._me)
        self._rivals.look(view.record)
        self._meet(view.record)
        if self._stop.is_set() or not self._may_lead():
            return None
        if self._assignment is None or not is_own_takeover(view, self._me):
            if self._back and self._clock.now() < view.free_at(self._worker.policy) + self._back:
                return None
            self._assignment = self._agenda.take(view)
        return self._assignment.note

    def _meet(self, record: Record | None) -> None:
        """Log once who leads, and warn once of a leader that divides its time otherwise than we do."""
        if record is None or record.state is not State.HELD or record.holder == self._me:
            return
        if not self._met:
            log.info("%s: %s leads (process %d)", self.group, record.host, record.pid)
        ours, units = self._agenda.unit, {"slot": "in slots", "tick": "by a schedule"}
        for theirs in units.keys() & record.note.keys() - {ours, *self._met}:
            log.warning(
                "%s: its leader on %s (process %d) works %s, and this worker %s. During an upgrade this is normal. If "
                "that is another program, each takes turns from the other: give one of the two another group",
                *(self.group, record.host, record.pid, units[theirs], units[ours]),
            )
            self._met.add(theirs)
        self._met.add(ours)

    def _serve(self, lead: LeaseTerm) -> float:
        """Lead: one slot, or for as long as the agenda says that we stay, until leadership ends."""
        worker, assignment, since, duty = self._worker, self._assignment, self._clock.now(), self._executor
        assert assignment is not None
        first = Term(lead, assignment)
        with self._holding(lead):
            self._announce(lead)
            about = Event(EventKind.ELECTED, self.group, lead.fence, **assignment.event_fields)
            told = f"elected leader (fence {lead.fence}, {assignment.label})"
            log.info("%s: %s", self.group, told, extra=about.fields)
            if self._aloud:
                self._print_if_no_logging(told)
            self._aloud = False
            duty.hook_error = self._call(worker.on_elected, first)
            failures, others_try, leaves = duty.failures, False, self._leaves_to_standby(assignment)
            while not leaves and duty.serve(lead, assignment):
                if duty.hook_error and assignment.run and self._agenda.keeps_lease:
                    break
                # Only after a failure in this term: if we are elected again at once, there is nothing to run yet.
                others_try = duty.failures > failures and self._lets_others_try()
                if others_try or lead.lost.wait(self._agenda.seconds_until_next()):
                    break
                if not (self._agenda.keeps_lease and self._may_lead()):
                    break
                following = duty.next(lead)
                if following is None:
                    break
                assignment = following
            asked = bool(lead.reason)  # by somebody who wants another to lead, for instance
            reason = lead.reason or self._why_it_ends(others_try)
        self._announce(None)
        length = self._clock.now() - since
        about = Event(EventKind.ENDED, self.group, lead.fence, **first.event_fields, seconds=length, reason=reason)
        text = "%s: leadership ended after %.1f s (fence %d): %s"
        log.info(text, self.group, length, lead.fence, reason, extra=about.fields)
        self._call(worker.on_lost, first)  # only now, since it may take its time and holds no lease
        return self._pause(asked)

    def _leaves_to_standby(self, assignment: Assignment) -> bool:
        """Return whether to release the lease without running the job, because `on_elected` has raised.

        This happens once. If no standby takes over, the job runs here anyway and is recorded as failed. So does a job
        that the next leader would skip.
        """
        failed, offered = bool(self._executor.hook_error), self._offered
        self._offered = failed
        return failed and not offered and (not assignment.run or self._worker.on_failover == "rerun")

    def _pause(self, asked: bool) -> float:
        """Return for how many seconds others may have the lease."""
        poll, length, pause = self._worker.policy.poll, self._length, 0.0
        rivals, failures = self._rivals.may_be_there(heard=asked or self._has_peers()), self._executor.failures
        # Each slot is a new race: let those who have not led look first, where there are any.
        if rivals:
            pause = min(1.2 * poll, length / 4)
        if self._executor.will_retry:  # others may be able to run the slot that we failed
            longest = max(poll, min(MAX_RETRY_PAUSE_SECONDS, length))
            pause += backoff(failures, self._rng(), first=2 * poll, longest=longest)
        longest = min(self._worker.policy.ttl, length) / 2
        back = should_yield(failures, rivals=rivals)
        if self._executor.hook_error:
            back, failures = True, max(failures, FAILURES_BEFORE_YIELDING)
        self._back = failure_backoff(failures, poll=poll, longest=longest) if back else 0.0
        return pause

    def _has_peers(self) -> bool:
        return bool(self.announcer and self.announcer.peers())

    def _lets_others_try(self) -> bool:
        return should_yield(self._executor.failures, rivals=self._rivals.seen or self._has_peers())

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
        """Hand over although the work runs on."""
        self._executor.give_up(term, seconds, where)
        if lead := self.lead:
            self._abandon(lead)
            self._announce(None)

    def _why_it_ends(self, others_try: bool) -> str:
        if self._executor.hook_error:
            return self._executor.hook_error
        if self._executor.will_retry:
            return "the work failed"
        if others_try:
            return f"its work has failed {self._executor.failures} times in a row, and others may try"
        return "not eligible any more" if self._agenda.keeps_lease else "the slot is over"

    def _announce(self, lead: LeaseTerm | None) -> None:
        if self.announcer:
            self.announcer.tell(lead)

    def _call(self, hook: Callable[[Term], None], term: Term) -> str:
        """Call a subclass's hook, and log if it hangs. Log and return the error that it raises, or an empty string."""
        name = getattr(hook, "__name__", "a hook")

        def warn(seconds: float, where: str) -> None:
            log.warning("%s: %s has been running for %.0f s%s", self.group, name, seconds, where)

        close_stale_django_connections()
        try:
            with WorkDeadline(
                self._watchdog, term._lease, due=SLOW_HOOK_SECONDS, limit=None, grace=self.grace, warn=warn
            ):
                hook(term)
        except Exception as exc:
            log.exception("%s: %s failed", self._worker.group, name)
            return f"{name} raised {type(exc).__name__}"
        return ""

    def _may_lead(self) -> bool:
        """Return what `eligible` says; False if it raises, which is logged once a minute until it works again."""
        try:
            may = bool(self._worker.eligible())
        except Exception as exc:
            if self._not_eligible.due(repr(exc)):
                log.exception("%s: eligible failed, so this worker does not lead", self._worker.group)
            close_stale_django_connections()  # and not before each call: it is asked several times a second
            return False
        self._not_eligible.over()
        return may
