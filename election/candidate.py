"""`Candidate`: campaigns for a lease and observes who holds it."""

import contextlib
import logging
import math
import random
import threading
import warnings
import weakref
from collections.abc import Callable, Generator, Iterator, Mapping
from dataclasses import dataclass, field, replace
from typing import TYPE_CHECKING, Any, TypeVar

from election._compat import RENAMED
from election.cell import LeaseCell
from election.clock import Clock, SystemClock, wall_ms
from election.crash_marks import marks_for
from election.durations import Duration, total_seconds
from election.errors import BadPolicy, BadRecord, NotElected, StoreUnavailable
from election.events import Event, EventKind, OnEvent, emit_event
from election.lease import Lease, LeasePolicy
from election.observation import Observation
from election.record import MAX_NUMBER, Record, State, check_name, fence_overflow_error
from election.register import Register, with_default_methods
from election.renewer import renew_in_background
from election.retries import OutageTracker
from election.rules import (
    Adopt,
    Ask,
    PostVacancy,
    Take,
    View,
    Wait,
    after_hint,
    is_own_takeover,
    next_poll_delay,
    next_step,
)
from election.runtime.forks import fork_detector
from election.runtime.lazy_imports import lazy_getattr
from election.term import RESIGN_REQUESTED, LeaseTerm, Note, metadata_at
from election.witness import confirm_no_loss

log = logging.getLogger("election")

T = TypeVar("T")

_wait_logged_until: dict[int, float] = {}  # by the `id` of a register, which may be unhashable

Plan = Callable[[View], Note | None]
"""Called after each poll. Returns the metadata to write if the lease can be taken now, or None to stay on standby."""


@dataclass(frozen=True, slots=True)
class Leader:
    """The current leader, as seen by `Candidate.observe`."""

    holder: str
    host: str
    pid: int
    fence: int
    note: Mapping[str, Any] = field(compare=False)


class Candidate:
    """A contender for the lease `name`.

        candidate = Candidate(open_register("memcached://localhost"), "billing")
        with candidate.campaign() as term:
            bill(fence=term.fence)

    The constructor does no I/O. Use a candidate from one thread at a time; only `nudge` and the returned terms are
    thread-safe. In a forked child it becomes a new candidate that holds nothing.

    Args:
        register: the store, from `open_register`.
        name: the lease name: printable, at most 80 bytes of UTF-8.
        policy: the lease timings. All candidates for a lease must use the same ones.
        clock: the time source, for tests.
        renew_with: called with the register and each new term to arrange its renewal. By default one background
            thread renews all leases in `register`.
        on_event: called with each `Event` in the thread where it occurs. It must not block.
        rng: returns a random number in [0, 1) for retry jitter, for tests.
        chance: deprecated alias of `rng`.
        keep: deprecated alias of `renew_with`.

    Raises:
        BadPolicy: the name or the timings are invalid.
    """

    term_type: type[LeaseTerm] = LeaseTerm
    """The class of the terms that this candidate creates."""

    def __init__(
        self,
        register: Register,
        name: str,
        policy: LeasePolicy | None = None,
        *,
        clock: Clock | None = None,
        renew_with: Callable[[Register, LeaseTerm], None] = renew_in_background,
        on_event: OnEvent | None = None,
        rng: Callable[[], float] | None = None,
        chance: Callable[[], float] = random.random,
        keep: Callable[[Register, LeaseTerm], None] | None = None,
    ) -> None:
        if keep is not None:
            warnings.warn("Candidate(keep=...) is now Candidate(renew_with=...)", DeprecationWarning, stacklevel=2)
            renew_with = keep
        self.name = check_name(name)
        self.policy = policy or LeasePolicy()
        self._register = with_default_methods(register.shard(name))
        self._clock = clock or SystemClock()
        self._renew_with, self._on_event, self._rng = renew_with, on_event, rng or chance
        self._marks = marks_for(register, name, self.policy.ttl, self._clock) if self.policy.fast_failover else None
        self._init_process_state()

    def _init_process_state(self) -> None:
        self._forked = fork_detector()
        self._cell = LeaseCell(self._register, self.name)
        self.view = View()
        """What this candidate has observed of the lease."""
        self._resigned_record: tuple[Record, Any, float, str] | None = None
        self._wake = threading.Event()
        self._hint_bucket_full_at = 0.0
        self._outage = OutageTracker(
            log,
            self.name,
            self._clock,
            first=self.policy.poll,
            longest=self.policy.longest_pause,
            rng=self._rng,
            on_event=self._on_event,
            leases=[self.name],
        )
        self._reported_fence: int | None = None
        self._record_error = ""
        self._empty_since: float | None = None

    def _reset_if_forked(self) -> None:
        if self._forked():
            self._init_process_state()

    @property
    def id(self) -> str:
        """This candidate's random ID, which appears as `holder` in its records."""
        return self._cell.id

    def attempt(self, plan: Plan = lambda _view: {}) -> LeaseTerm | None:
        """Read the lease once and take it if it is free. Return the new term, or None.

        Right after this candidate has resigned, the read is skipped: the record is known, and the compare-and-swap
        fails if it has changed since.

        Args:
            plan: called with the current view. Returns the metadata to write, or None to stay on standby.

        Raises:
            StoreUnavailable: the store is unreachable. The next attempt detects whether the takeover landed.
            BadRecord: the store holds something other than a lease under this name.
        """
        return self._attempt(plan, polled=False)

    def _attempt(self, plan: Plan, *, polled: bool) -> LeaseTerm | None:
        """Implement `attempt`. If `polled`, the record has probably not changed, so check its version first."""
        self._reset_if_forked()
        skipped_read = self._recall_resignation()
        if not skipped_read:
            self._poll(polled=polled)
        if self.view.record and self._cell.restore_orders(self.view.record, self.view.version):
            self._poll(polled=False)
        return self._follow_rules(plan, skipped_read=skipped_read)

    def _recall_resignation(self) -> bool:
        """Update the view with the record that this candidate has just opened. Return False if there is none."""
        resigned_record, self._resigned_record = self._resigned_record, None
        if resigned_record is None:
            return False
        if self._clock.now() - resigned_record[2] > self.policy.poll:
            return False  # other candidates have polled since, so the lease is probably taken
        self.view = self.view.see(*resigned_record)
        return True

    def _follow_rules(self, plan: Plan, *, skipped_read: bool) -> LeaseTerm | None:
        """Carry out the steps that `next_step` decides on, until this candidate leads or has to wait."""
        note = plan(self.view)
        remembers: bool | None = None
        while note is not None:
            match next_step(self.view, self.id, self.policy, self._clock.now(), wall_ms(), remembers):
                case Wait(until):
                    self._log_wait(until)
                    return None
                case Ask() as question:
                    remembers = self._ask(question)
                case PostVacancy(fence):
                    if not self._post_vacancy(fence):
                        return None
                    if self.view.record and self.view.record.orders:  # the plan has not seen the restored orders
                        note = plan(self.view)
                case Take(fence):
                    self._check_fence_limit(fence)
                    if self.view.is_vacant and not remembers:
                        self._leave_witness()
                    term = self._take(fence, note)
                    return self._attempt(plan, polled=False) if skipped_read and not term else term
                case Adopt(sent):
                    assert self.view.record is not None
                    return self._start_term(Lease(self.view.record, self.view.version, sent, self.policy), note)
        return None

    def _ask(self, question: Ask) -> bool:
        """Return the store's response to `question`.

        Only locks consult the witness. A worker infers from having waited that an iteration may have been lost.
        """
        if question.witness_only:
            return False
        return self._register.remembers(question.seconds) or self._register.started_clean()

    def _leave_witness(self) -> None:
        """Spare the locks of later processes the wait that this candidate has just completed."""
        with contextlib.suppress(StoreUnavailable):
            confirm_no_loss(self._register, self.policy.distrusted(self.policy.ttl), self.policy.drift)

    def _vacancy_reason(self) -> str:
        """Return why the vacant record has to be waited out, as a clause for the log."""
        if self.view.record and self.view.record.forgotten:
            return "its record was replaced, or predates a restart, failover or restore of the store"
        return self._register.loss_reason()

    def _log_wait(self, until: float) -> None:
        """If the lease has no leader, log why it cannot be taken yet. Concurrent waits on one store share a line."""
        if not self.view.is_vacant:
            return
        now, store = self._clock.now(), id(self._register)
        if store not in _wait_logged_until:
            weakref.finalize(self._register, _wait_logged_until.pop, store, None).atexit = False
        elif now < _wait_logged_until[store]:
            return
        _wait_logged_until[store] = until + 1
        text = "%s: waiting up to %d s for any previous leader's lease to expire, because %s"
        log.info(text, self.name, math.ceil(until - now), self._vacancy_reason())

    def _poll(self, *, polled: bool) -> None:
        try:
            if not polled or self.view.record is None or self._register.version(self.name) != self.view.version:
                record, version = self._cell.read()
                self._update_view(record, version)
        except BadRecord as exc:
            self._record_error = str(exc)
            self._report_leader(None)
            raise
        self._record_error = ""
        self.check_mark()
        record = self.view.record
        self._report_leader(record if record is not None and self._has_leader(record) else None)

    def check_mark(self) -> bool:
        """With `fast_failover`, return whether the holder has died since the last check. Does not use the store."""
        view = self.view
        if not (self._marks and view.record and view.needs_mark_check):
            return False
        until = self._marks.free_at(view.record)
        if until != view.marked_until:
            self.view = view.with_mark(until, self._clock.now())
        return not self.view.needs_mark_check

    def _update_view(self, record: Record | None, version: Any) -> None:
        self.view = self.view.see(record, version, self._clock.now(), self._cell.generation(version))
        if record is not None:
            self._empty_since = None
        elif self._empty_since is None:  # the view restarts its own count at every poll of an empty cell
            self._empty_since = self.view.since

    def observation(self, term: LeaseTerm | None) -> Observation | None:
        """Return what this candidate knows about the lease, or None before its first poll. Thread-safe; no I/O.

        Args:
            term: the term whose job is still running, if any. The candidate does not poll during it.
        """
        if term and not term.resigned:
            return Observation(term.current_record(), stuck=not term.valid)
        if resigned := self._resigned_record:  # it has not polled since, so the record's age would prove nothing
            return Observation(resigned[0])
        if not (self._outage.answered or self._outage.failures):
            return None
        view = self.view
        since = self._empty_since or view.since
        store_down = self._outage.failures > 0
        return Observation(view.record, self._clock.now() - since, store_down, self._record_error)

    def _report_leader(self, leader: Record | None) -> None:
        """Record a successful read, and emit an event if the leader has changed."""
        self._outage.answered = True
        fence = leader.fence if leader else 0
        if fence != self._reported_fence:
            self._reported_fence = fence
            if not (self._on_event or log.isEnabledFor(logging.DEBUG)):
                return
            event = Event(EventKind.LED, self.name, fence) if leader else Event(EventKind.LEADERLESS, self.name)
            log.debug(
                "%s: %s is the leader", self.name, leader or "no candidate", extra=emit_event(self._on_event, event)
            )

    def _post_vacancy(self, fence: int) -> bool:
        posted = self._cell.post_vacancy(fence, ttl=self.policy.ttl, note={}, before=None)
        if posted:
            self._update_view(*posted)
        return posted is not None

    def _check_fence_limit(self, fence: int) -> None:
        if fence > MAX_NUMBER:
            self.view = View()  # forget the oversized token, so that replacing the record fixes the problem
            raise fence_overflow_error(self.name)

    def _take(self, fence: int, note: Note) -> LeaseTerm | None:
        before, over, sent = self.view.record, self.view.version, self._clock.now()
        written = metadata_at(note, sent)
        record = self._cell.record(fence, State.HELD, ttl=self.policy.ttl, note=written, before=before, over=over)
        data = record.encode()
        self.view = self.view.after_trying((record.seq, sent))
        version = self._register.swap(self.name, data, over)
        if version is None:
            return None
        self._update_view(record, version)
        takeover = before is not None and before.state is State.HELD
        return self._start_term(Lease(record, version, sent, self.policy), note, takeover)

    def _start_term(self, lease: Lease, note: Note, takeover: bool | None = None) -> LeaseTerm | None:
        term = self.term_type(
            self._cell, lease, note=note, clock=self._clock, on_open=self._remember_resignation, on_event=self._on_event
        )
        self._reported_fence = term.fence
        if self._on_event or log.isEnabledFor(logging.DEBUG):
            event = Event(EventKind.ELECTED, self.name, term.fence, takeover=takeover, until=lease.deadline)
            log.debug("%s: elected (fence %d)", self.name, term.fence, extra=emit_event(self._on_event, event))
        if lease.record.asked:
            term.ask_to_stop(RESIGN_REQUESTED)
        try:
            if self._marks:
                term.crash_mark = self._marks.create(lease.record, after_crash=takeover is not False)
            self._renew_with(self._register, term)
        except BaseException:  # e.g. out of threads: release the lease so that others need not wait
            term.resign()
            raise
        self.view = self.view.after_trying(None)
        return term if term.valid else None

    def withdraw(self) -> None:
        """Release a lease that an interrupted `attempt` may have taken, e.g. after Ctrl-C.

        Call this if you will not try again; otherwise the lease is blocked until it expires. Store errors are ignored.
        """

        def plan(view: View) -> Note | None:
            return view.record.note if view.record and is_own_takeover(view, self.id) else None

        if self.view.attempt is not None:
            with contextlib.suppress(StoreUnavailable, BadRecord):
                if term := Candidate._attempt(self, plan, polled=False):
                    term.resign()

    def add_order(self, name: str, value: object) -> bool:
        """Add an order to the record that was last read, without affecting the lease. Return whether it was written.

        Raises:
            StoreUnavailable: the store is unreachable.
        """
        record = self.view.record
        with contextlib.suppress(BadPolicy):  # another writer has filled the record to the last byte
            if record and not record.foreign:
                changed = replace(record, orders={**record.orders, name: value})
                return self._cell.swap(changed, self.view.version) is not None
        return False

    def _remember_resignation(self, record: Record, version: Any) -> None:
        self._resigned_record = record, version, self._clock.now(), self._cell.generation(version)

    def campaign(
        self,
        timeout: Duration | None = None,
        *,
        plan: Plan = lambda _view: {},
        stop: threading.Event | None = None,
    ) -> LeaseTerm:
        """Block until this candidate is elected, and return its term.

        An unreachable store is logged and retried with jittered exponential backoff.

        Args:
            timeout: the most seconds to wait, or None to wait indefinitely.
            plan: as for `attempt`.
            stop: ends the campaign at the next poll once it is set. Call `nudge` to end it immediately.

        Raises:
            NotElected: the timeout expired, or `stop` is set.
            StoreUnusable: the store has never responded, and the error is permanent.
            BadRecord: the store holds something other than a lease under this name.
        """

        def poll(nudged: bool) -> LeaseTerm | None:
            if nudged or type(self).attempt is not Candidate.attempt:  # respect an override of `attempt`
                return self.attempt(plan)
            return self._attempt(plan, polled=True)

        timeout = total_seconds(timeout, "timeout")
        end = math.inf if timeout is None else self._clock.now() + timeout

        def remaining() -> float:
            return end - self._clock.now()

        with contextlib.closing(self._poll_loop(poll, stop, remaining)) as results:
            for term in results:
                if term:
                    return term
        reason = "the campaign was stopped" if remaining() > 0 else f"not elected within {timeout:g} s"
        raise NotElected(f"{self.name}: {reason}")

    def _poll_loop(
        self,
        poll: Callable[[bool], T],
        stop: threading.Event | None,
        remaining: Callable[[], float] = lambda: math.inf,
    ) -> Generator[T]:
        """Call `poll` on every poll interval, hint or nudge, and yield its results.

        Args:
            poll: receives True if the record may have changed, and False for a routine poll. It is retried with
                backoff if it raises `StoreUnavailable`.
            stop: ends the loop once it is set.
            remaining: returns the seconds until the loop should end.

        Raises:
            StoreUnusable: as for `campaign`.
        """
        stop = stop or threading.Event()
        self._reset_if_forked()
        forked, hints, nudged = self._forked, self._register.watch(self.name, self.nudge), True
        try:
            while True:
                self._reset_if_forked()  # this replaces `_wake`, so it must come first
                if self._wake.is_set() and not stop.is_set():  # rate-limit the polls that hints cause
                    now = self._clock.now()
                    poll_at, self._hint_bucket_full_at = after_hint(self._hint_bucket_full_at, self.policy, now)
                    if poll_at > now:
                        self._clock.wait(stop, min(poll_at - now, remaining()))
                self._wake.clear()
                if stop.is_set():
                    return
                try:
                    found = poll(nudged)
                except StoreUnavailable as exc:
                    if stop.is_set() or remaining() <= 0:
                        return
                    self._clock.wait(self._wake, min(self._outage.record_failure(exc), remaining()))
                    continue
                self._outage.record_success()
                yield found
                if remaining() <= 0:
                    return
                live = hints is not None and hints.live and not forked()
                pause = next_poll_delay(self.view, self.policy, self._clock.now() if live else math.inf, live)
                nudged = self._clock.wait(self._wake, min(pause, remaining()))
        finally:
            if hints and not forked():
                hints.close()

    def nudge(self) -> None:
        """Make a running `campaign` or `observe` poll immediately. This never affects who is elected."""
        self._reset_if_forked()
        self._wake.set()

    def observe(self, stop: threading.Event | None = None) -> Iterator[Leader | None]:
        """Yield the current leader, and again on every change, until `stop` is set. None means there is no leader.

        Raises:
            StoreUnusable, BadRecord: as for `campaign`.
        """
        seen: Leader | str | None = "nothing yet"
        with contextlib.closing(self._poll_loop(lambda nudged: self._poll(polled=not nudged), stop)) as polls:
            for _ in polls:
                leader = self._leader()
                if leader != seen:
                    seen = leader
                    yield leader

    def _has_leader(self, record: Record) -> bool:
        return record.state is State.HELD and self._clock.now() < self.view.free_at(self.policy)

    def _leader(self) -> Leader | None:
        record = self.view.record
        if record is None or not self._has_leader(record):
            return None
        return Leader(record.holder, record.host, record.pid, record.fence, record.note)


if TYPE_CHECKING:
    from election.cell import ask_to_resign as ask_to_resign
    from election.cell import look as look
else:
    __getattr__ = lazy_getattr(__name__, renamed=RENAMED[__name__])
