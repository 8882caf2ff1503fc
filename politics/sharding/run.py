"""One run of a shard worker: which shards to take, to hand over and to ask for, and the work under each.

Each shard is a lease, so it has one owner at most, whatever is decided here. Each member decides for itself which
shards it wants. It knows the other members from the store alone: a member is a process that has a shard, and the
metadata in the shard's record says its name, its weight and its number of shards. So no list of members can contradict
the leases, and shards are shared also where multicast does not reach. Multicast is only used to find members that use
another store.

A newcomer has no shard, so nobody knows of it. It asks for one, with the mark that `politics resign` uses. From then on
all members count it, and each hands over what it has too much.

A member that dies counts until its leases end. The others see that at about the same time. Each then takes as many
shards as it lacks, in a random order, so that they do not all try to get the same one.
"""

import functools
import logging
import math
from collections.abc import Callable
from typing import Protocol

from election import Event, LeadershipLost, LeasePolicy, LeaseTerm, Register, ask_to_resign
from election.clock import Clock
from election.durations import Duration, to_seconds
from election.events import EventKind, OnEvent, emit_event
from election.record import State
from election.retries import LogThrottle, backoff
from election.rules import View, is_own_takeover
from election.term import RESIGN_REQUESTED, Note
from politics.runtime.multi_lease import LeaseWatch, MultiLeaseRun, PolledStore
from politics.runtime.time_limits import TIME_LIMIT_EXCEEDED, WorkDeadline
from politics.runtime.user_code import MainThreadEnded, WorkNeverRan, close_stale_django_connections, run_work
from politics.sharding.balance import (
    NOBODY,
    AskFor,
    HandOver,
    Move,
    Owner,
    TakeShard,
    next_move,
    read_owner,
    shard_lease_name,
    spans,
)
from politics.worker.agenda import Assignment
from politics.worker.campaign import Announcer
from politics.worker.slots import may_be_lost
from politics.worker.term import Term

log = logging.getLogger("politics")

ShardWork = Callable[[int, Term], object]

FIRST_PAUSE, LONGEST_PAUSE = 1.0, 60.0
"""Seconds between a failure of a shard's work and its next run: after the first, and at most."""
RESERVED_POLLS = 5
"""Polls for which a shard that somebody asked for is reserved for members that have none.

Its last owner is the first to see that it is free, and would take it back.
"""
UNWANTED_POLLS = 10
"""Polls after which a free shard is taken by any member. The one that is to have it cannot: its work hangs there."""


class ShardMember(Protocol):
    """What a run asks of its `ShardWorker`: settings, and the methods that subclasses override."""

    group: str
    shards: int
    weight: float
    grace: Duration
    policy: LeasePolicy

    def on_assigned(self, shard: int, term: Term) -> object: ...

    def on_revoked(self, shard: int) -> object: ...

    def on_event(self, event: Event) -> object: ...


class ShardWatch(LeaseWatch):
    """What this process knows of one shard."""

    def __init__(
        self, group: str, shard: int, register: Register, policy: LeasePolicy, clock: Clock, on_event: OnEvent
    ) -> None:
        super().__init__(shard_lease_name(group, shard), register, policy, clock, on_event)
        self.shard = shard
        self.takeover = False
        """Whether an earlier owner may have been interrupted in the middle of its work."""
        self.asked = False
        """Whether we hand it over because somebody asked for it."""
        self.try_at = 0.0
        """When to try again to take it, on the clock."""
        self.hook_failures = 0
        """How many times in a row `on_assigned` has raised for this shard."""
        self.offered = False
        """Whether the shard was released because of that, and no other member has kept it since."""
        self.end_by = math.inf
        """When its work must have returned, since it was asked to stop."""

    def owner(self, now: float) -> Owner | None:
        """Return the owner, as far as we have seen; None if the shard is free, or was not renewed for a lease."""
        view = self.candidate.view
        if view.record is None or view.record.state is not State.HELD or now >= view.free_at(self.candidate.policy):
            return None
        return read_owner(view.record)

    @property
    def is_asked_for(self) -> bool:
        """Whether somebody has asked the owner for this shard, and the owner has not written the record since."""
        return self.candidate.view.record is not None and self.candidate.view.record.asked

    def may_take(self, now: float, me: str, idle: bool) -> bool:
        """Return whether we may try to take it, if it is free; `idle`: we have no shard."""
        if now < max(self.try_at, self.pause_until) or self.abandoned or self.bad_record.trouble:
            return False
        view, policy = self.candidate.view, self.candidate.policy
        if view.record is None or not view.record.note.get("asked") or now >= view.since + RESERVED_POLLS * policy.poll:
            return True
        return idle and view.record.note.get("member") != me

    def plan(self, view: View, wanted: bool, now: float, owner: Owner) -> Note | None:
        """Return what we write if we take the lease now; None if we do not want it.

        If the store did not confirm an earlier takeover of ours, we want it in any case: others see that we have it.
        """
        if not is_own_takeover(view, self.candidate.id):
            if not wanted:
                return None
            silent = view.record is not None and view.record.state is State.HELD
            self.takeover = silent or may_be_lost(view.fence > 0, view, self.candidate.policy, now)
            self.asked = False
        return lambda _now: {**owner.note, "asked": True} if self.asked else owner.note

    def end(self) -> None:
        """Note that the work has ended."""
        super().end()
        self.end_by = math.inf


class ShardPool(MultiLeaseRun[ShardWatch]):
    """Owns a fair part of the shards of a group.

    Args:
        worker: whose run this is.
        work: called with each shard that we own, and its term.
        member: the name of this member in the records.
        register: keeps the leases of the shards.
        clock: of the candidates.
        announcer: tells the others of us; None: nobody does.
        rng: returns a random number, at least 0 and less than 1.
        limit: seconds that a call of the work may take; None: there is no limit.
    """

    def __init__(
        self,
        worker: ShardMember,
        work: ShardWork,
        member: str,
        register: Register,
        *,
        clock: Clock,
        announcer: Announcer | None,
        rng: Callable[[], float],
        limit: float | None = None,
    ) -> None:
        group, policy = worker.group, worker.policy
        self.announcer = announcer

        def on_event(event: Event) -> object:
            return worker.on_event(event)

        super().__init__(
            group,
            [ShardWatch(group, shard, register, policy, clock, on_event) for shard in range(worker.shards)],
            register,
            policy,
            poll_interval=policy.poll,
            grace=to_seconds(worker.grace, "grace"),
            clock=clock,
            on_event=on_event,
            rng=rng,
        )
        self._worker, self._work_on, self._limit = worker, work, limit
        self._owner = Owner(member, worker.weight, worker.shards)
        self._asked: dict[PolledStore[ShardWatch], tuple[ShardWatch, int]] = {}
        self._told: tuple[int, ...] = ()
        self._other_count = LogThrottle(log, clock)

    @property
    def owned(self) -> tuple[int, ...]:
        """The shards that we can prove to own now."""
        return tuple(watch.shard for watch in self._watches if (lead := watch.lead) and lead.valid)

    # What follows is called on the pool's own thread.

    def _log_start(self) -> None:
        log.info("%s: waiting for shards", self.group)
        if self.announcer:
            self.announcer.join()

    def _poll_leases(self, store: PolledStore[ShardWatch]) -> None:
        self._reap_finished()
        now, leaving = self._clock.now(), False
        for watch in store.watches:
            if watch.lead:
                leaving |= self._is_leaving(watch, watch.lead, now)
            elif watch.changed:
                self._look(watch, wanted=False)
        while not self._stop.is_set():
            match self._next_move(store):
                case TakeShard(place):
                    self._look(store.watches[place], wanted=True)
                # One at a time: the next one when this lease is handed over, whether or not somebody has taken it.
                case HandOver(place) if not leaving and (lead := store.watches[place].lead):
                    lead.ask_to_stop("another member is to have this shard")
                    return
                case AskFor(place):
                    self._ask(store, store.watches[place])
                    return
                case _:
                    break
        self._tell()

    def _seconds_until_next(self, store: PolledStore[ShardWatch]) -> float:
        return max(0.0, store.next_poll_at - self._clock.now())

    def _is_leaving(self, watch: ShardWatch, lead: LeaseTerm, now: float) -> bool:
        """Return whether the work of a shard is to stop; give the lease up if it was to have stopped by now."""
        if not lead.lost.is_set():
            return False
        watch.end_by = min(watch.end_by, now + self.grace)
        if now >= watch.end_by:
            if lead.reason == TIME_LIMIT_EXCEEDED:
                self._kill_children(lead)
            self._give_up(lead)
            self._held.discard(lead)  # the end of the run does not wait for this work a second time
            watch.mark_abandoned()
            if self.foreground and lead.reason == TIME_LIMIT_EXCEEDED:
                self._end_process()
        return True

    def _next_move(self, store: PolledStore[ShardWatch]) -> Move | None:
        """Return what to do next about the shards of one server. A shard is named by its place in `store.watches`.

        Each server is balanced by itself: a member that does not reach one of them has no share there.

        A shard that somebody has asked for counts as gone from its owner, so that several newcomers do not ask for more
        than they need. Members with different numbers of shards do not share, since the same key would be in two
        shards. Two that start at the same moment may not see each other's number: to change it, stop all members first.
        """
        now, me, idle = self._clock.now(), self._owner.member, not any(watch.lead for watch in store.watches)
        weights = {me: self._owner.weight}
        owners: list[str | None] = []
        other_count = 0
        for watch in store.watches:
            owner = self._owner if watch.lead else watch.owner(now)
            if owner:
                weights.setdefault(owner.member, owner.weight)
                if owner.shards not in (0, self._owner.shards):
                    other_count = owner.shards
            if owner and (watch.lead or not watch.is_asked_for):
                owners.append(owner.member)
            else:
                owners.append(None if not owner and watch.may_take(now, me, idle) else NOBODY)
        if not other_count:
            return next_move(owners, weights, me, self._rng()) or self._next_unwanted(store, owners, now)
        if self._other_count.due(str(other_count)):
            log.error(
                "%s: another member has shards=%d and this one has %d, so they would do the same work: this one waits "
                "until the others have stopped", self.group, other_count, self._owner.shards,
            )  # fmt: skip
        return None

    def _next_unwanted(self, store: PolledStore[ShardWatch], owners: list[str | None], now: float) -> TakeShard | None:
        """Return a shard that nobody has taken for long. We then have too many, and hand over another one."""
        wait = UNWANTED_POLLS * self._policy.poll
        for place, (owner, watch) in enumerate(zip(owners, store.watches, strict=True)):
            if owner is None and now >= watch.candidate.view.free_at(self._policy) + wait:
                return TakeShard(place)
        return None

    def _look(self, watch: ShardWatch, *, wanted: bool) -> None:
        """Look at the lease of a shard, and own the shard if it is free and wanted."""
        now = self._clock.now()
        lead = self._attempt(watch, functools.partial(watch.plan, wanted=wanted, now=now, owner=self._owner))
        if not lead and now >= watch.pause_until and watch.owner(now):
            watch.offered = False
        if lead:
            self._take(watch, lead)
        elif wanted and not watch.owner(now):  # somebody is just taking it, or nobody can know yet whether it is free
            watch.try_at = max(now + self._poll_interval, watch.candidate.view.free_at(self._policy))
        else:  # its record has changed since, so what we waited for is over
            watch.try_at = 0.0

    def _ask(self, store: PolledStore[ShardWatch], watch: ShardWatch) -> None:
        """Ask the owner of a shard for it, unless the owner whom we asked last has not answered yet."""
        asked, fence = self._asked.get(store, (watch, 0))
        record = asked.candidate.view.record
        if asked.owner(self._clock.now()) and record and record.fence == fence:
            return
        if found := ask_to_resign(store.register, watch.name, clock=self._clock):
            log.info("%s: asking %s for shard %d", self.group, found, watch.shard)
            self._asked[store] = watch, found.fence

    def _tell(self) -> None:
        """Log which shards are ours, if that has changed."""
        ours = tuple(watch.shard for watch in self._watches if watch.lead)
        if ours != self._told:
            self._told = ours
            text = f"{len(ours)} of {self._owner.shards} shards: {spans(ours) or 'none'}"
            log.info("%s: %s", self.group, text)
            self._print_if_no_logging(text)

    # What follows is called on the threads of shards.

    def _serve(self, watch: ShardWatch, lead: LeaseTerm) -> None:
        """Do the work of a shard for as long as it is ours, and hand its lease over."""
        shard = watch.shard
        term = Term(lead, _assignment(shard, watch.takeover))
        try:
            with self._holding(lead):
                error = self._call(self._worker.on_assigned, shard, term)
                try:
                    if not self._leaves_to_others(watch, term, error):
                        self._work_while_ours(shard, term)
                    if lead.reason == TIME_LIMIT_EXCEEDED:  # others may be able to do it
                        watch.pause_until = self._clock.now() + 2 * UNWANTED_POLLS * self._policy.poll
                finally:
                    self._call(self._worker.on_revoked, shard)
                    watch.asked = lead.reason == RESIGN_REQUESTED
        finally:
            self._ended.append(watch.end)

    def _leaves_to_others(self, watch: ShardWatch, term: Term, error: str) -> bool:
        """Report an `error` of `on_assigned`, and return whether to release the shard without running its job.

        If no other member kept the shard the last time, the job runs here anyway: the hook may fail everywhere.
        """
        if not error:
            watch.hook_failures, watch.offered = 0, False
            return False
        emit_event(self._on_event, Event(EventKind.SLOT_FAILED, watch.name, term.fence, seconds=0.0, reason=error))
        if watch.offered:
            return False
        watch.hook_failures, watch.offered = watch.hook_failures + 1, True
        extra = backoff(watch.hook_failures, self._rng(), first=FIRST_PAUSE, longest=LONGEST_PAUSE)
        watch.pause_until = self._clock.now() + 2 * UNWANTED_POLLS * self._policy.poll + extra
        return True

    def _work_while_ours(self, shard: int, term: Term) -> None:
        """Run the work, again after a pause if it fails, and return when the shard is not ours any more.

        A failure does not move the shard to another member. That member would give us a healthy shard in exchange, and
        if the fault is in the data, this would go on for ever.
        """
        failures = 0
        while not term.lost.is_set():
            begun = self._clock.now()
            # What has not returned in time is given up by `_is_leaving`, as if the shard were to go for another reason.
            watch = WorkDeadline(self._watchdog, term._lease, limit=self._limit, grace=math.inf)
            try:
                with watch:
                    run_work(functools.partial(self._work_on, shard, term), self.group, f"shard {shard}")
                term.lost.wait()
            except (WorkNeverRan, MainThreadEnded, SystemExit, KeyboardInterrupt):
                raise
            except BaseException as exc:  # some errors are no Exception: a panic in Rust, a timeout of gevent
                if isinstance(exc, LeadershipLost) and term.lost.is_set():
                    return
                seconds = self._clock.now() - begun
                failures = 1 if seconds > LONGEST_PAUSE else failures + 1
                pause = backoff(failures, self._rng(), first=FIRST_PAUSE, longest=LONGEST_PAUSE)
                event = Event(
                    EventKind.SLOT_FAILED,
                    shard_lease_name(self.group, shard),
                    term.fence,
                    seconds=seconds,
                    reason=repr(exc),
                )
                then = "its shard is handed over" if term.lost.is_set() else f"is begun again in {pause:.1f} s"
                text = "%s: the work of shard %d failed, and %s"
                log.exception(text, self.group, shard, then, extra=emit_event(self._on_event, event))
                term.lost.wait(pause)

    def _call(self, hook: Callable[..., object], *arguments: object) -> str:
        """Call a subclass's hook. Log and return the error that it raises, or an empty string."""
        close_stale_django_connections()
        try:
            hook(*arguments)
        except Exception as exc:
            name = getattr(hook, "__name__", hook)
            log.exception("%s: %s failed for shard %s", self.group, name, arguments[0])
            return f"{name} raised {type(exc).__name__}"
        return ""


def _assignment(shard: int, takeover: bool) -> Assignment:
    return Assignment(
        number=shard,
        label=f"shard {shard}",
        event_fields={},
        note={},
        needs_write=True,
        run=True,
        takeover=takeover,
        tick=None,
        skipped=(),
        state=shard,
    )
