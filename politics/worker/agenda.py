"""What a worker has to do and when: slots that follow each other, or the ticks of a schedule.

An agenda remembers what this process has seen of them, and reads the clocks. `slots.py` and `ticks.py` decide what
follows from that.
"""

import calendar
import logging
import math
import shlex
import time
from collections.abc import Callable, Mapping
from dataclasses import dataclass, replace
from datetime import datetime
from typing import Any, Protocol

from election import LeasePolicy
from election.clock import Clock, wall_ms
from election.record import PAUSED as PAUSED
from election.record import State
from election.retries import LogThrottle
from election.rules import View, is_own_takeover
from election.term import Note
from politics.worker.attempts import implies_crash
from politics.worker.cron import ticks
from politics.worker.cron.schedule import to_datetime
from politics.worker.slots import Slot, Turn, learn, may_be_lost, next_turn

log = logging.getLogger("politics")

CLOCK_CHECK_SECONDS = 1.0
"""Seconds between two looks of a leader at the wall clock, which may be set, and at what operators have ordered."""
TRIGGER, VOID = "trigger", "void"
"""Keys of the orders that `politics trigger` and `forget` write into a record: the name of the last order to run at
once, and a tick that a wrong clock has left there. Each leader takes them over with the record."""


@dataclass(frozen=True, slots=True)
class SkippedWork:
    """Work that is not run: what the log says of it, and the fields of its event (None: there is no event)."""

    text: str
    event_fields: Mapping[str, Any] | None = None
    failed: bool = False
    """Whether to report it as a failure instead of a skip."""


@dataclass(frozen=True, slots=True)
class Assignment:
    """What a leader does next.

    Args:
        number: of the slot; for a tick its scheduled instant, in milliseconds since 1970.
        label: what the log calls it.
        about: the fields that name it in an event.
        note: the metadata to write before anything is done.
        news: whether it has to be written.
        run: whether the work is run.
        takeover: whether an earlier leader may have begun it.
        tick: the scheduled instant of a tick that is run.
        skipped: what is not run before it.
        what: the `Slot` or the `Tick` itself.
    """

    number: int
    label: str
    event_fields: Mapping[str, Any]
    note: Note
    needs_write: bool
    run: bool
    takeover: bool
    tick: datetime | None
    skipped: tuple[SkippedWork, ...]
    state: Any


class Agenda(Protocol):
    """What there is to do. One thread uses it."""

    keeps_lease: bool
    """Whether the leader keeps the lease when there is nothing to do."""
    unit: str
    """The key of the metadata that names the present piece of work."""

    def learn(self, view: View, me: str) -> None:
        """Learn from the record, as the candidate `me` has seen it."""
        ...

    def take(self, view: View) -> Assignment:
        """Return what to do if the lease is taken now."""
        ...

    def next(self, orders: Mapping[str, Any]) -> Assignment:
        """Return what to do now, as the leader."""
        ...

    def begin(self, assignment: Assignment) -> None:
        """Remember that this begins: it is written in the record, and what it skips has been reported."""
        ...

    def end(self, assignment: Assignment, error: str = "") -> Assignment:
        """Remember that the work has ended, with this error if there is one.

        Return what to write, and what is skipped because of it.
        """
        ...

    def retry(self, assignment: Assignment, error: str) -> Assignment:
        """Remember that the work has failed so, and that the next leader runs it again; return what to write."""
        ...

    def seconds_until_next(self) -> float:
        """Return the seconds after which to call `next` again."""
        ...

    def until_due(self) -> float:
        """Return the seconds until something new comes due, while something else runs; infinite: never."""
        ...


def tick_ms() -> int:
    """Return the wall clock in milliseconds, but never a second that `time.localtime()` does not show yet.

    `time.localtime()` and the times of files come from a clock of the kernel that is some milliseconds late. Without
    this, work that begins exactly at its tick could read the second before it, and at midnight yesterday's date.
    """
    wall = wall_ms()
    second = wall // 1000
    return second * 1000 - 1 if calendar.timegm(time.gmtime()) == second - 1 else wall


class SlotAgenda:
    """Slots of `length` seconds, each after the other.

    Args:
        length: of a slot, in seconds.
        rerun: whether a slot that was interrupted is run again.
        sticky: whether the leader stays for the next slot.
        policy: the timings of the lease.
        clock: the candidate's.
    """

    unit = "slot"

    def __init__(self, length: float, policy: LeasePolicy, clock: Clock, *, rerun: bool, sticky: bool) -> None:
        self.keeps_lease = sticky
        self._length, self._policy, self._clock, self._rerun = length, policy, clock, rerun
        self._slot: Slot | None = None
        self._begun, self._crashed = 0, False

    def learn(self, view: View, me: str) -> None:
        """Learn from the record: see `Agenda`."""
        self._slot = learn(self._slot, view, me, self._length)
        self._crashed = implies_crash(view.record, me)

    def take(self, view: View) -> Assignment:
        """Return the slot to begin with."""
        lost = may_be_lost(self._slot is not None, view, self._policy, self._clock.now())
        return self._assign(view.record.orders if view.record else {}, lost=lost, crashed=self._crashed)

    def next(self, orders: Mapping[str, Any]) -> Assignment:
        """Return the slot whose time it is."""
        return self._assign(orders, lost=False)

    def _assign(self, orders: Mapping[str, Any], *, lost: bool, crashed: bool = False) -> Assignment:
        paused, now = bool(orders.get(PAUSED)), self._clock.now()
        turn = next_turn(self._slot, self._length, now, rerun=self._rerun, lost=lost, crashed=crashed, paused=paused)
        paused &= turn.run
        if paused:
            turn = replace(turn, slot=replace(turn.slot, done=True), run=False)
        return _slot_assignment(turn, paused=paused)

    def begin(self, assignment: Assignment) -> None:
        """Remember that the slot has begun."""
        self._slot, self._begun = assignment.state, wall_ms()

    def end(self, assignment: Assignment, error: str = "") -> Assignment:
        """Remember that the slot's work is done."""
        slot = assignment.state
        succeeded = slot.succeeded if error else self._begun
        self._slot = replace(slot, done=True, failures=slot.failures.after(error), succeeded=succeeded)
        return _slot_assignment(Turn(self._slot, run=False))

    def retry(self, assignment: Assignment, error: str) -> Assignment:
        """Remember one more failure."""
        self._slot = replace(assignment.state, failures=assignment.state.failures.after(error))
        return _slot_assignment(Turn(self._slot, run=False))

    def seconds_until_next(self) -> float:
        """Return the seconds until the slot ends."""
        assert self._slot is not None
        return self._slot.ends - self._clock.now()

    def until_due(self) -> float:
        """Return the seconds until the next slot begins. An interrupted one may run again after its end."""
        rest = self.seconds_until_next()
        return rest if rest > 0 else rest % self._length


def _crashed_out(label: str, about: Mapping[str, Any], reason: str) -> SkippedWork:
    return SkippedWork(f"{label} failed and will not run again: {reason}", {**about, "reason": reason}, failed=True)


def _slot_assignment(turn: Turn, *, paused: bool = False) -> Assignment:
    number = turn.slot.number
    skipped = [SkippedWork(f"slot {given_up} may be unfinished, and is not run again") for given_up in turn.given_up]
    if failed := turn.failed:
        skipped.append(_crashed_out(f"slot {failed.number}", {"slot": failed.number}, failed.attempts.error))
    if turn.skipped:
        first, last = number - turn.skipped, number - 1
        text = f"slots {first} to {last} have passed unused" if first < last else f"slot {last} has passed unused"
        skipped.append(SkippedWork(text, {"slot": number, "count": turn.skipped}))
    if paused:
        why = "the group is paused"
        skipped.append(SkippedWork(f"slot {number} is not run: {why}", {"slot": number + 1, "count": 1, "reason": why}))
    return Assignment(
        number=number,
        label=f"slot {number}",
        event_fields={"slot": number},
        note=turn.slot.note,
        needs_write=True,
        run=turn.run,
        takeover=turn.takeover,
        tick=None,
        skipped=tuple(skipped),
        state=turn.slot,
    )


class TickAgenda:
    """The ticks of a schedule. The leader stays from tick to tick.

    Args:
        rules: what the group does with its ticks.
        policy: the timings of the lease.
        clock: the candidate's.
        remembers: `Register.remembers` of the store that keeps the lease.
        store: the URL of the store, for people.
    """

    keeps_lease = True
    unit = "tick"

    def __init__(
        self,
        rules: ticks.TickPolicy,
        policy: LeasePolicy,
        clock: Clock,
        remembers: Callable[[float], bool] = lambda _seconds: True,
        store: str = "",
    ) -> None:
        self._rules, self._policy, self._clock, self._remembers = rules, policy, clock, remembers
        self._store = store
        self._tick: ticks.Tick | None = None
        self._begun, self._crashed = 0, False
        self._since = clock.now()
        """When the record was first seen as it is."""
        self._declared = False
        """Whether the record has had the next tick of our schedule since we began."""
        self._early = LogThrottle(log, clock)
        for surprise in rules.schedule.surprises:
            log.warning("%s: the schedule may surprise you: %s", rules.group, surprise)

    def learn(self, view: View, me: str) -> None:
        """Learn from the record: see `Agenda`."""
        if view.record is not None and not is_own_takeover(view, me):
            self._tick = ticks.merge(self._tick, ticks.read_note(view.record.note), tick_ms())
        self._since, self._crashed = view.since, implies_crash(view.record, me)

    def take(self, view: View) -> Assignment:
        """Return the tick that is due, if any.

        Raises:
            StoreUnavailable: the store had to be asked, and did not answer.
        """
        known = self._tick is not None
        lost = may_be_lost(known, view, self._policy, self._clock.now())
        if not (known or lost) and (view.record is None or view.record.state is State.VACANT):
            # The store has remembered everything for a lease, which proves that nobody leads. But a leader whose clock
            # was fast may have begun our next tick before that. So the store must have remembered a minute more.
            lost = not self._remembers(self._policy.distrusted(self._policy.ttl + ticks.DOUBT_MS / 1000))
        assignment = self._assign(view.record.orders if view.record else {}, lost=lost, crashed=self._crashed)
        if view.record and ticks.is_unrecorded(self._tick, ticks.read_note(view.record.note)):
            return replace(assignment, needs_write=True)
        # A changed schedule is news once for each process, when it begins. If it always were, old and new processes
        # would write in turns for as long as both run.
        if self._declared or self._tick is None or self._tick.following in (None, assignment.state.following):
            self._declared |= self._tick is not None
            return assignment
        return replace(assignment, needs_write=True)

    def next(self, orders: Mapping[str, Any]) -> Assignment:
        """Return the tick that is due, if any."""
        return self._assign(orders, lost=False)

    def _assign(self, orders: Mapping[str, Any], *, lost: bool, crashed: bool = False) -> Assignment:
        paused, trigger = bool(orders.get(PAUSED)), ticks.read_trigger(orders.get(TRIGGER))
        wall, since = tick_ms(), self._seen_at()
        if self._tick and ticks.is_void(self._tick, orders.get(VOID), wall):
            self._tick, lost = None, True
        self.look_at_clock()
        turn = ticks.next_turn(
            self._tick, self._rules, wall, since=since, lost=lost, crashed=crashed, paused=paused, trigger=trigger
        )
        return _tick_assignment(turn)

    def _seen_at(self) -> int:
        """Return when the record was first seen as it is, by the wall clock as it is set now."""
        return tick_ms() - round(1000 * (self._clock.now() - self._since))

    def look_at_clock(self) -> None:
        """Log once a minute that the recorded tick is ahead of our clock, if it is."""
        ahead = ticks.tick_lead_ms(self._tick, tick_ms())
        if not ahead:
            self._early.over()
        elif self._tick and self._early.due(name := format_instant(self._tick.passed)):
            where = f" --store {shlex.quote(self._store)}" if self._store else ""
            log.error(
                "%s: the record has the tick %s, which is %.0f s ahead of this machine's clock, so nothing is run "
                "until then. %s",
                *(self._rules.group, name, ahead / 1000),
                "That clock has not been set since the machine was started: run NTP"
                if tick_ms() < ticks.EARLIEST_VALID_CLOCK_MS
                else "One of the two is wrong: look at the clocks of all machines of the group. If it is the record, "
                f"say `politics forget {shlex.quote(self._rules.group)}{where}`",
            )

    def begin(self, assignment: Assignment) -> None:
        """Remember that the tick has begun."""
        self._tick, self._begun, self._declared = replace(assignment.state, skipped=()), tick_ms(), True
        if isinstance(assignment.note, TickNote):
            assignment.note.reported = True

    def end(self, assignment: Assignment, error: str = "") -> Assignment:
        """Remember that the tick's work has ended; those that came due meanwhile are skipped."""
        work = ticks.FAILED if error else ticks.RAN
        # That it has ended counts at once: if it cannot be written and we are elected again, we must not run it again.
        # What is skipped counts once it is written, since otherwise nobody would ever report it.
        failures = assignment.state.failures.after(error)
        succeeded = assignment.state.succeeded if error else self._begun
        self._tick = replace(assignment.state, work=work, skipped=(), failures=failures, succeeded=succeeded)
        return _tick_assignment(ticks.ended(self._tick, work, self._rules, self._begun, tick_ms()))

    def retry(self, assignment: Assignment, error: str) -> Assignment:
        """Remember one more failure."""
        self._tick = replace(assignment.state, failures=assignment.state.failures.after(error), skipped=())
        return _tick_assignment(ticks.TickTurn(self._tick, run=False))

    def due(self, after: int = 0) -> int | None:
        """Return when the next tick comes due, in milliseconds since 1970; None if there is none.

        Args:
            after: leave out ticks up to this instant.
        """
        known, rules = self._tick, self._rules
        if known:
            known, rules = ticks.after_change(known, rules, tick_ms(), self._seen_at())
        following = rules.following(max(after, known.passed if known else 0))
        return None if following is None else rules.due(following)

    def seconds_until_next(self) -> float:
        """Return the seconds until the next tick, or less."""
        assert self._tick is not None
        remaining = ticks.wait(self._tick, self._rules, tick_ms())
        return CLOCK_CHECK_SECONDS if remaining is None else min(CLOCK_CHECK_SECONDS, remaining / 1000)

    def until_due(self) -> float:
        """Return the seconds until the next tick."""
        wall = tick_ms()
        due = self.due(wall)
        return math.inf if due is None else max(0.0, (due - wall) / 1000)


class TickNote:
    """The metadata of a tick, which each renewal asks for. Skipped ticks are in it until they have been reported.

    If a leader is lost between the write and its report, the next leader reports these ticks, with `takeover`, since
    they may have been reported before. The first renewal after the report leaves them out, so few are reported twice.
    """

    def __init__(self, turn: ticks.TickTurn) -> None:
        self._turn, self.reported = turn, False

    def __call__(self, _now: float) -> Mapping[str, Any]:
        return self._turn.note(reported=self.reported)


def _tick_assignment(turn: ticks.TickTurn) -> Assignment:
    tick = turn.tick
    name = format_instant(tick.at)
    skipped = []
    for skip in tick.skipped:
        count = "many ticks" if skip.count is None else f"{skip.count} ticks"
        which = (
            f"tick {format_instant(skip.last)} is"
            if skip.count == 1
            else f"{count} up to {format_instant(skip.last)} are"
        )
        reason = ticks.SKIP_REASONS[skip.reason]
        about = {"tick": format_instant(skip.last), "takeover": skip.again or None}
        if skip.reason == "crashed":
            skipped.append(_crashed_out(f"tick {format_instant(skip.last)}", about, reason))
        else:
            skipped.append(SkippedWork(f"{which} not run: {reason}", {**about, "count": skip.count, "reason": reason}))
    return Assignment(
        number=tick.at,
        label=f"tick {name}"
        if turn.run
        else f"next tick {format_instant(tick.following)}"
        if tick.following
        else "no tick",
        event_fields={"tick": name} if turn.run else {},
        note=TickNote(turn),
        needs_write=turn.needs_write,
        run=turn.run,
        takeover=turn.takeover,
        tick=to_datetime(tick.at) if turn.run else None,
        skipped=tuple(skipped),
        state=tick,
    )


def format_instant(instant: int) -> str:
    """Return an instant as people and programs read it, in UTC: 2026-11-24T03:00:00Z."""
    return to_datetime(instant).isoformat().replace("+00:00", "Z")
