"""Campaign for a lease, and watch who holds it."""

import contextlib
import logging
import math
import random
import threading
import warnings
from collections.abc import Callable, Generator, Iterator, Mapping
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any, TypeVar

from election._compat import RENAMED
from election.cell import LeaseCell
from election.clock import Clock, SystemClock, wall_ms
from election.durations import Duration, total_seconds
from election.errors import BadRecord, NotElected, StoreUnavailable
from election.events import Event, EventKind, OnEvent, emit_event
from election.lease import Lease, LeasePolicy
from election.record import MAX_NUMBER, Record, State, check_name, no_room
from election.register import Register, with_default_methods
from election.renewer import renew_in_background
from election.retries import OutageTracker
from election.rules import Adopt, Ask, PostVacancy, Take, View, Wait, after_hint, is_own_takeover, next_look, next_step
from election.runtime.forks import fork_detector
from election.runtime.lazy_imports import lazy_getattr
from election.term import RESIGN_REQUESTED, LeaseTerm, Note, metadata_at

log = logging.getLogger("election")

T = TypeVar("T")

Plan = Callable[[View], Note | None]
"""Called after each look at the cell. Returns the metadata to write if the lease is taken now; None to stand by."""


@dataclass(frozen=True, slots=True)
class Leader:
    """The leader, as an observer sees it."""

    holder: str
    host: str
    pid: int
    fence: int
    note: Mapping[str, Any] = field(compare=False)


class Candidate:
    """One contender for the lease `name` in a store.

    The constructor does no I/O. Use a candidate from one thread at a time, but `nudge` and the terms that it returns
    from any. In a forked child it is another candidate, which holds nothing.

    Args:
        register: the store, from `open_register`.
        name: the lease; printable, at most 80 bytes of UTF-8.
        policy: the timings, the same for every candidate of this name.
        clock: for tests.
        renew_with: called with the register and each new term, to have it renewed; by default one thread renews all
            leases that are held through `register`.
        on_event: called with each `Event`, in the thread in which it happens. It must return at once.
        chance: for tests: returns a random number, at least 0 and less than 1, for the jitter of retries.
        keep: the old name of `renew_with`.

    Raises:
        BadPolicy: the name or the timings cannot work.
    """

    term_type: type[LeaseTerm] = LeaseTerm
    """The class of its terms."""

    def __init__(
        self,
        register: Register,
        name: str,
        policy: LeasePolicy | None = None,
        *,
        clock: Clock | None = None,
        renew_with: Callable[[Register, LeaseTerm], None] = renew_in_background,
        on_event: OnEvent | None = None,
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
        self._renew_with, self._on_event, self._rng = renew_with, on_event, chance
        self._begin()

    def _begin(self) -> None:
        self._forked = fork_detector()
        self._cell = LeaseCell(self._register, self.name)
        self.view = View()
        """What it has seen of the cell."""
        self._leftover: tuple[Record, Any, float, str] | None = None
        self._wake = threading.Event()
        self._hints_full = 0.0
        self._silence = OutageTracker(
            log,
            self.name,
            self._clock,
            first=self.policy.poll,
            longest=self.policy.longest_pause,
            rng=self._rng,
            on_event=self._on_event,
            leases=[self.name],
        )
        self._seen_to_lead: int | None = None

    def _begin_in_child(self) -> None:
        """In a forked child, begin anew as another candidate."""
        if self._forked():
            self._begin()

    @property
    def id(self) -> str:
        """The random id of this candidate, which its records name as `holder`."""
        return self._cell.id

    def attempt(self, plan: Plan = lambda _view: {}) -> LeaseTerm | None:
        """Look at the cell once, and lead if it can be taken now.

        Just after a term of this candidate has resigned, the first look is left out. Its record is known, and the swap
        fails if somebody has written since.

        Args:
            plan: see `Plan`.

        Raises:
            StoreUnavailable: the store did not answer; the next attempt finds out whether a takeover has landed.
            BadRecord: the cell holds something that is not ours.
        """
        return self._attempt(plan, polled=False)

    def _attempt(self, plan: Plan, *, polled: bool) -> LeaseTerm | None:
        """Do what `attempt` says. If the cell is only `polled`, ask for its version first: it has hardly changed."""
        self._begin_in_child()
        leftover, self._leftover = self._leftover, None
        if leftover and self._clock.now() - leftover[2] > self.policy.poll:
            leftover = None  # others have looked since, and one of them has probably taken the lease
        if leftover:
            self.view = self.view.see(*leftover)
        else:
            self._look(polled=polled)
        if self.view.record and self._cell.restore_orders(self.view.record, self.view.version):
            self._look(polled=False)
        note = plan(self.view)
        remembers: bool | None = None
        while note is not None:
            match next_step(self.view, self.id, self.policy, self._clock.now(), wall_ms(), remembers):
                case Wait(until):
                    if remembers is False and (log_wait := getattr(self._register, "log_wait", None)):
                        log_wait(self.name, until - self._clock.now())
                    return None
                case Ask(seconds):
                    remembers = self._register.remembers(seconds)
                case PostVacancy(fence):
                    if not self._post(fence):
                        return None
                    if self.view.record and self.view.record.orders:  # the plan has not seen the restored orders
                        note = plan(self.view)
                case Take(fence):
                    self._refuse_without_room(fence)
                    term = self._take(fence, note)
                    return self._attempt(plan, polled=False) if leftover and not term else term
                case Adopt(sent):
                    assert self.view.record is not None
                    return self._lead(Lease(self.view.record, self.view.version, sent, self.policy), note)
        return None

    def _look(self, *, polled: bool) -> None:
        try:
            if not polled or self.view.record is None or self._register.version(self.name) != self.view.version:
                record, version = self._cell.read()
                self._see(record, version)
        except BadRecord:
            self._report(None)
            raise
        record = self.view.record
        self._report(record if record is not None and self._is_led(record) else None)

    def _see(self, record: Record | None, version: Any) -> None:
        """Take note of what is in the cell, as the store has just said."""
        self.view = self.view.see(record, version, self._clock.now(), self._cell.generation(version))

    def _report(self, leader: Record | None) -> None:
        """Tell who is seen to lead, once for each leader. The store has answered."""
        self._silence.answered = True
        fence = leader.fence if leader else 0
        if fence != self._seen_to_lead:
            self._seen_to_lead = fence
            if not (self._on_event or log.isEnabledFor(logging.DEBUG)):
                return
            event = Event(EventKind.LED, self.name, fence) if leader else Event(EventKind.LEADERLESS, self.name)
            log.debug("%s: %s leads", self.name, leader or "nobody", extra=emit_event(self._on_event, event))

    def _post(self, fence: int) -> bool:
        posted = self._cell.post_vacancy(fence, ttl=self.policy.ttl, note={}, before=None)
        if posted:
            self._see(*posted)
        return posted is not None

    def _refuse_without_room(self, fence: int) -> None:
        """Raise `BadRecord` for a fence that nobody could read."""
        if fence > MAX_NUMBER:
            self.view = View()  # forget the largest fence seen, so that it does not count once the record is replaced
            raise no_room(self.name)

    def _take(self, fence: int, note: Note) -> LeaseTerm | None:
        before, over, sent = self.view.record, self.view.version, self._clock.now()
        written = metadata_at(note, sent)
        record = self._cell.record(fence, State.HELD, ttl=self.policy.ttl, note=written, before=before, over=over)
        data = record.encode()
        self.view = self.view.after_trying((record.seq, sent))
        version = self._register.swap(self.name, data, over)
        if version is None:
            return None
        self._see(record, version)
        takeover = before is not None and before.state is State.HELD
        return self._lead(Lease(record, version, sent, self.policy), note, takeover)

    def _lead(self, lease: Lease, note: Note, takeover: bool | None = None) -> LeaseTerm | None:
        term = self.term_type(
            self._cell, lease, note=note, clock=self._clock, on_open=self._keep_leftover, on_event=self._on_event
        )
        self._seen_to_lead = term.fence
        if self._on_event or log.isEnabledFor(logging.DEBUG):
            event = Event(EventKind.ELECTED, self.name, term.fence, takeover=takeover, until=lease.deadline)
            log.debug("%s: elected (fence %d)", self.name, term.fence, extra=emit_event(self._on_event, event))
        if lease.record.asked:
            term.ask_to_stop(RESIGN_REQUESTED)
        try:
            self._renew_with(self._register, term)
        except BaseException:  # there is no thread left, say: others need not wait for the end of the lease
            term.resign()
            raise
        self.view = self.view.after_trying(None)
        return term if term.valid else None

    def withdraw(self) -> None:
        """Hand over what an `attempt` may have taken that was interrupted, by Ctrl-C for example.

        Call this if you do not try again. Otherwise nobody could lead until that lease is over. If the store does not
        answer, this does nothing.
        """

        def plan(view: View) -> Note | None:
            return view.record.note if view.record and is_own_takeover(view, self.id) else None

        if self.view.attempt is not None:
            with contextlib.suppress(StoreUnavailable, BadRecord):
                if term := Candidate._attempt(self, plan, polled=False):
                    term.resign()

    def _keep_leftover(self, record: Record, version: Any) -> None:
        self._leftover = record, version, self._clock.now(), self._cell.generation(version)

    def campaign(
        self,
        timeout: Duration | None = None,
        *,
        plan: Plan = lambda _view: {},
        stop: threading.Event | None = None,
    ) -> LeaseTerm:
        """Wait until this candidate leads, and return its term: `with candidate.campaign() as term: …`.

        While the store does not answer, it is asked again after pauses that grow and are random, which is logged: see
        `election.retries.OutageTracker`.

        Args:
            timeout: seconds to wait at most; None: for as long as it takes.
            plan: see `Plan`.
            stop: ends the campaign at its next look, once it is set; call `nudge` as well to end it at once.

        Raises:
            NotElected: the time is over, or `stop` is set.
            StoreUnusable: this candidate has not seen the store yet, and waiting would change nothing.
            BadRecord: the cell holds something that is not ours.
        """

        def look(nudged: bool) -> LeaseTerm | None:
            if nudged or type(self).attempt is not Candidate.attempt:  # which a subclass may extend
                return self.attempt(plan)
            return self._attempt(plan, polled=True)

        timeout = total_seconds(timeout)
        end = math.inf if timeout is None else self._clock.now() + timeout

        def remaining() -> float:
            return end - self._clock.now()

        with contextlib.closing(self._looks(look, stop, remaining)) as looks:
            for term in looks:
                if term:
                    return term
        raise NotElected(f"{self.name}: {'told to stop' if remaining() > 0 else f'not elected within {timeout:g} s'}")

    def _looks(
        self,
        look: Callable[[bool], T],
        stop: threading.Event | None,
        remaining: Callable[[], float] = lambda: math.inf,
    ) -> Generator[T]:
        """Call `look` whenever there is a reason to look at the cell, and yield what it returns.

        Args:
            look: called with True if something may have changed, and with False if it is only time to look again. If
                it raises `StoreUnavailable`, it is called again after a pause.
            stop: ends this, once it is set.
            remaining: returns for how many seconds this may go on.

        Raises:
            StoreUnusable: as for `campaign`.
        """
        stop = stop or threading.Event()
        self._begin_in_child()
        forked, hints, nudged = self._forked, self._register.watch(self.name, self.nudge), True
        try:
            while True:
                self._begin_in_child()  # this replaces `_wake`, for which the pauses wait
                if self._wake.is_set() and not stop.is_set():  # many hints must not cause as many looks
                    now = self._clock.now()
                    look_at, self._hints_full = after_hint(self._hints_full, self.policy, now)
                    if look_at > now:
                        self._clock.wait(stop, min(look_at - now, remaining()))
                self._wake.clear()
                if stop.is_set():
                    return
                try:
                    found = look(nudged)
                except StoreUnavailable as exc:
                    if stop.is_set() or remaining() <= 0:
                        return
                    self._clock.wait(self._wake, min(self._silence.goes_on(exc), remaining()))
                    continue
                self._silence.ends()
                yield found
                if remaining() <= 0:
                    return
                live = hints is not None and hints.live and not forked()
                pause = next_look(self.view, self.policy, self._clock.now() if live else math.inf, live)
                nudged = self._clock.wait(self._wake, min(pause, remaining()))
        finally:
            if hints and not forked():
                hints.close()

    def nudge(self) -> None:
        """Make a running campaign or observation look at once. This is only a hint; it decides nothing."""
        self._begin_in_child()
        self._wake.set()

    def observe(self, stop: threading.Event | None = None) -> Iterator[Leader | None]:
        """Yield who leads, now and at each change; None while nobody does. Ends once `stop` is set, as a campaign does.

        Raises:
            StoreUnusable: as for `campaign`.
            BadRecord: the cell holds something that is not ours.
        """
        seen: Leader | str | None = "nothing yet"
        with contextlib.closing(self._looks(lambda nudged: self._look(polled=not nudged), stop)) as looks:
            for _ in looks:
                leader = self._leader()
                if leader != seen:
                    seen = leader
                    yield leader

    def _is_led(self, record: Record) -> bool:
        return record.state is State.HELD and self._clock.now() < self.view.free_at(self.policy)

    def _leader(self) -> Leader | None:
        record = self.view.record
        if record is None or not self._is_led(record):
            return None
        return Leader(record.holder, record.host, record.pid, record.fence, record.note)


if TYPE_CHECKING:
    from election.cell import ask_to_resign as ask_to_resign
    from election.cell import look as look
else:
    __getattr__ = lazy_getattr(__name__, renamed=RENAMED[__name__])
