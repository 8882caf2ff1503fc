"""The rules of a lease: what a candidate or a holder does next, given what it has seen and the time. Pure.

The product, the tests and the simulation call the same functions. All times are seconds on the candidate's own clock;
two clocks are never compared. The rules are numbered as in docs/proof.md, which says why they hold.
"""

from dataclasses import dataclass, replace
from typing import Any

from election.lease import Lease, LeasePolicy
from election.record import Record, State


@dataclass(frozen=True, slots=True)
class View:
    """What a candidate knows of one cell.

    `record` and `version` are what it saw last, in this `generation` of the store (None: the cell was empty). `since`
    is when it first received a record with this key in this generation. `fence` and `ttl` are the highest that it has
    ever seen. `attempt` is its last takeover, if the store did not answer: the `seq` of that record, and when it was
    sent.
    """

    record: Record | None = None
    version: Any = None
    since: float = 0.0
    fence: int = 0
    ttl: float = 0.0
    attempt: tuple[int, float] | None = None
    generation: str = ""

    def see(self, record: Record | None, version: Any, received: float, generation: str = "") -> "View":
        """Return this view after one more look at the cell, whose answer arrived at `received`.

        In another `generation` the wait begins anew. The store may have brought back the very record that was seen
        before, although others have led in between.
        """
        if record is None:
            return replace(self, record=None, version=None, since=received)
        known = self.record is not None and (self.record.key, self.generation) == (record.key, generation)
        since = self.since if known else received
        fence, ttl = max(self.fence, record.fence), max(self.ttl, record.ttl)
        return View(record, version, since, fence, ttl, self.attempt, generation)

    def after_trying(self, attempt: tuple[int, float] | None) -> "View":
        """Return this view with another `attempt`."""
        return View(self.record, self.version, self.since, self.fence, self.ttl, attempt, self.generation)

    def free_at(self, policy: LeasePolicy) -> float:
        """Return when the lease is free, if the record does not change until then (rules 3, 4, 5)."""
        if self.record is None or self.record.state is State.OPEN:
            return self.since
        # A vacant record does not say how long the lost lease was: assume the longest that was ever seen.
        ttl = max(policy.ttl, self.ttl) if self.record.state is State.VACANT else self.record.ttl
        return self.since + policy.distrusted(ttl)


@dataclass(frozen=True, slots=True)
class Wait:
    """Nothing to do before `until`, unless the cell changes."""

    until: float


@dataclass(frozen=True, slots=True)
class PostVacancy:
    """Write a vacant record with this fence into the empty cell, and wait for that record to stay unchanged (rule 5).

    The write may land much later. So its fence is only the highest that this candidate has seen, not a new one.
    """

    fence: int


@dataclass(frozen=True, slots=True)
class Ask:
    """Ask whether the store remembers all that was written in the last `seconds`. If so, nobody leads (rule 5).

    The answer counts for this vacant record only. An earlier answer would say nothing about a loss in between.
    """

    seconds: float


@dataclass(frozen=True, slots=True)
class Take:
    """Take the lease: swap exactly the version that was seen for a held record with this fence (rules 3, 4, 7)."""

    fence: int


@dataclass(frozen=True, slots=True)
class Adopt:
    """Lead by the earlier takeover that was sent at `sent`. The store did not answer it, but it has landed (rule 2)."""

    sent: float


Step = Wait | PostVacancy | Ask | Take | Adopt

HINTED_POLL_FACTOR = 10
"""While hints arrive, a leader's record is looked at only once in so many polls. This is also how many looks hints may
cause at once, and after that in each poll: see `after_hint`."""


def next_look(view: View, policy: LeasePolicy, now: float, live: bool) -> float:
    """Return in how many seconds a standby looks again, if neither a hint nor a nudge comes first.

    While hints are `live`, it looks at a leader's record a tenth as often, and at the moment when the lease becomes
    free. So a lost hint costs nine polls at most. Over any other record it polls as without hints. No hint tells when
    the store has come to remember for long enough, or when this candidate decides to lead after all.
    """
    led = view.record is not None and view.record.state is State.HELD
    free_in = view.free_at(policy) - now
    return min(HINTED_POLL_FACTOR * policy.poll, free_in) if live and led and free_in > 0 else policy.poll


def after_hint(full: float, policy: LeasePolicy, now: float) -> tuple[float, float]:
    """Return when to look because of a hint that came at `now`, and the next value of `full`.

    However many hints come, they cause ten looks at once, and then one in each tenth of a poll. `full` is when ten
    looks at once are possible again. It begins at 0.0.
    """
    step = policy.poll / HINTED_POLL_FACTOR
    look_at = max(now, full - policy.poll + step)
    return look_at, max(look_at, full) + step


def is_own_takeover(view: View, me: str) -> bool:
    """Return whether the cell has the takeover of candidate `me` that the store did not answer.

    If the store has brought that record back from another generation, it does not count: others may have led since
    then.
    """
    record = view.record
    if record is None or record.foreign or view.attempt is None:
        return False
    return (record.holder, record.seq) == (me, view.attempt[0])


def next_step(view: View, me: str, policy: LeasePolicy, now: float, wall_ms: int, remembers: bool | None) -> Step:
    """Return what the candidate `me`, which does not lead, does next.

    `wall_ms` is the wall clock in milliseconds, and no new fence is below it. `remembers` is the store's answer to
    `Ask`, None if the store was not asked.
    """
    record = view.record
    if record is None:
        return PostVacancy(fence=view.fence)
    if view.attempt is not None and is_own_takeover(view, me):
        sent = view.attempt[1]
        if now < sent + policy.trusted and record.state is State.HELD:
            return Adopt(sent)
    free_at = view.free_at(policy)
    # `remembers` tells whether records were lost. A forgotten record was overwritten, and one of another generation was
    # brought back. Neither was lost, so the answer would say nothing about its holder.
    vacant = record.state is State.VACANT and not record.forgotten
    if now >= free_at or (vacant and remembers):
        # The wall clock counts over every record. This one may have been put back late, after the record of a later
        # leader was lost, which we may not have seen.
        return Take(fence=max(view.fence + 1, record.fence + 1, wall_ms))
    if vacant and remembers is None:
        return Ask(seconds=policy.distrusted(max(policy.ttl, view.ttl)))
    return Wait(until=free_at)


@dataclass(frozen=True, slots=True)
class Rewrite:
    """Write our record again, over exactly what was found. `asked`: somebody has asked us to resign."""

    asked: bool = False


@dataclass(frozen=True, slots=True)
class Lost:
    """The lease is over, for this reason."""

    reason: str


def reconcile(lease: Lease, found: Record | None, now: float) -> Rewrite | Lost:
    """Return what the holder of `lease` does after its write was refused and it has `found` this record.

    Before its deadline the holder writes its record again if the cell is empty or vacant, or has any record of this
    term (rule 6). A record that the store has brought back counts as vacant (rule 12). Any other record is that of
    somebody who had the right to take the lease, so this lease is over.
    """
    if now >= lease.deadline:
        return Lost(expired(lease))
    if found is None or found.state is State.VACANT:
        return Rewrite()
    if (found.holder, found.fence) == (lease.record.holder, lease.record.fence):
        return Rewrite(asked=found.asked)
    return Lost(f"taken over by {found}")


def renewed(lease: Lease, version: Any, sent: float, now: float) -> Lease | Lost:
    """Return the lease after a write of its holder has succeeded, whose answer arrived at `now`.

    If the answer arrives after the old deadline, the lease is over all the same (rule 2): in between, this holder did
    not lead.
    """
    if now >= lease.deadline:
        return Lost(expired(lease))
    return Lease(lease.record, version, sent, lease.policy)


def expired(lease: Lease) -> str:
    """Return in words that a lease was not renewed in time."""
    return f"not renewed within {lease.policy.trusted:.3g} s"
