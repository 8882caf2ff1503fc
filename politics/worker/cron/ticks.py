"""Decides which tick of a schedule is due, and whether its job runs. Pure. Start at `next_turn`.

A tick is identified by its scheduled time in Unix milliseconds. The lease record's metadata describes the last one:
`{"tick": 1764036000000, "work": "ran", "next": 1764122400000}`. See `state.py` for all the fields.

- Wall clocks decide when a tick runs, but never who runs it or whether it runs again. docs/proof.md shows that no tick
  runs twice without `takeover`.
- After a schedule change, `next` shows what the old schedule would have run. See `after_change`.
- Every tick gets one event, with its outcome or one of `SKIP_REASONS`. It gets a second event only after an
  interruption, or with `takeover`.
"""

import hashlib
import itertools
from collections.abc import Callable, Iterator
from dataclasses import dataclass, replace
from typing import Any

from election.durations import YEAR_SECONDS, to_seconds
from election.errors import BadPolicy
from election.validation import check_number
from politics.worker.attempts import Attempts
from politics.worker.cron.schedule import YEAR_9999_MS, Prefixed, Schedule
from politics.worker.cron.state import (
    FAILED,
    INTERRUPTED,
    MAX_SKIP_ENTRIES,
    NONE,
    RAN,
    RUNNING,
    SKIP_REASONS,
    SKIPPED,
    STATES,
    Skip,
    Tick,
    read_note,
    shorten_skips,
)
from politics.worker.slots import count_crash
from politics.worker.triggers import MAX_TRIGGER_LENGTH, read_trigger

__all__ = [
    "FAILED", "INTERRUPTED", "MAX_SKIP_ENTRIES", "MAX_TRIGGER_LENGTH", "NONE", "RAN", "RUNNING", "SKIPPED",
    "SKIP_REASONS", "STATES", "Skip", "Tick", "next_turn", "read_note", "read_trigger",
]  # fmt: skip

CATCH_UP = ("latest", "all", "skip")
MAX_CATCH_UP_TICKS = 100
"""The maximum number of missed ticks that `catch_up="all"` runs."""
DOUBT_MS = 60_000
"""The assumed maximum clock skew in a group. A leader that was lost together with its record may have started ticks
this far in our future.
"""
EARLIEST_VALID_CLOCK_MS = 1_735_689_600_000
"""2025-01-01. A clock that shows an earlier time has not been set since boot."""
LATENESS_MS = 2000
"""A tick is on time if it starts within one lease plus this long, so a failover misses nothing."""


@dataclass(frozen=True, slots=True)
class TickTurn:
    """A leader's decision: record `tick` with its skips, and then perhaps run it.

    Args:
        tick: the state to record.
        run: whether the job runs.
        takeover: whether a previous leader may have started it.
        needs_write: whether the record has to be updated.
    """

    tick: Tick
    run: bool
    takeover: bool = False
    needs_write: bool = True

    def note(self, *, reported: bool) -> dict[str, Any]:
        """Return the note to store. It includes the skips until they have been `reported`."""
        return (replace(self.tick, skipped=()) if reported else self.tick).note()


@dataclass(frozen=True, slots=True)
class TickPolicy:
    """A group's schedule settings, as described in `TokenWorker`. Durations are in milliseconds."""

    group: str
    schedule: Schedule
    catch_up: str = "latest"
    deadline: int | None = None
    jitter: int = 0
    lateness: int = 10_000 + LATENESS_MS
    rerun: bool = True
    at_start: bool = False
    backfills: bool = True
    owner: int = 0
    """This process's `Tick.owner`."""

    def due(self, tick: int) -> int:
        """Return when a tick is due. Jitter is a hash of the group and the tick, so all workers agree on it."""
        if not self.jitter:
            return tick
        digest = hashlib.sha256(f"{self.group} {tick}".encode()).digest()
        return tick + int.from_bytes(digest[:8]) * self.jitter // 2**64

    def following(self, tick: int) -> int | None:
        """Return the next tick after this one; None if there is none before the year 9999."""
        following = next(iter(self.schedule.after(tick)), None)
        return following if following is not None and following < YEAR_9999_MS else None

    def follow(self, tick: Tick) -> Tick:
        """Return `tick` with `following`, `due` and `owner` set according to this policy."""
        following = self.following(tick.passed)
        due = None if following is None else self.due(following)
        return replace(tick, following=following, due=due, owner=self.owner)


def make_rules(
    group: str,
    schedule: Schedule,
    *,
    catch_up: str,
    deadline: float | None,
    jitter: float,
    lease_ttl: float,
    rerun: bool,
) -> TickPolicy:
    """Return the policy for these settings. Durations are in seconds.

    Raises:
        BadPolicy: a setting is invalid.
    """
    if catch_up not in CATCH_UP:
        raise BadPolicy(f"catch_up must be 'latest', 'all' or 'skip', not {catch_up!r}")
    if deadline is not None:
        to_seconds(deadline, "deadline", positive=True, maximum=YEAR_SECONDS)
    check_number(jitter, "jitter", maximum=YEAR_SECONDS)
    return TickPolicy(
        group,
        schedule,
        catch_up,
        None if deadline is None else round(deadline * 1000),
        round(jitter * 1000),
        round(lease_ttl * 1000) + LATENESS_MS,
        rerun,
        schedule.at_start,
    )


def merge(known: Tick | None, seen: Tick | None, wall: int) -> Tick | None:
    """Combine the known tick with a newly read one. Ticks only advance, and a finished attempt never restarts.

    The exception is a known tick far ahead of our clock, which an earlier recorded one replaces. See `is_void`.
    """
    if known is None or seen is None:
        return seen or known
    if seen.at < known.at and tick_lead_ms(known, wall):
        return seen
    doubt, trigger = max(known.doubt, seen.doubt), seen.trigger or known.trigger
    if seen.progress >= known.progress:
        return replace(seen, doubt=doubt, trigger=trigger)
    return replace(known, doubt=doubt, trigger=trigger)


def is_void(known: Tick, forgotten: object, wall: int) -> bool:
    """Return whether to discard the known tick, as if the record had been lost together with its leader.

    That happens if an operator ran `politics forget` for this tick and it is far ahead of our clock too, or if an unset
    clock wrote it. An interrupted tick is never discarded.
    """
    if known.work == RUNNING:
        return False
    return (
        known.passed == forgotten and tick_lead_ms(known, wall) > 0
    ) or known.passed < EARLIEST_VALID_CLOCK_MS <= wall


def after_change(known: Tick, rules: TickPolicy, wall: int, since: int) -> tuple[Tick, TickPolicy]:
    """Adjust the tick and the policy so that, after a schedule change, only the old schedule's ticks count as missed.

    The writer of `known` had a different schedule if its next tick is not ours. Nothing was due before that tick. If it
    has passed, it was missed and our schedule applies after it. Otherwise ours applies from `since`, when the old one
    was last seen. A tick in both schedules is therefore neither lost nor run twice.
    """
    if known.following in (None, rules.following(known.passed)):
        return known, rules
    # While our clock is behind the last tick, we cannot tell what is due, so nothing changes.
    if wall < known.passed or rules.due(known.following) <= wall:
        return known, replace(rules, schedule=Prefixed(known.following, rules.schedule))
    return replace(known, through=max(known.passed, min(since, known.following - 1))), rules


def next_turn(
    known: Tick | None,
    rules: TickPolicy,
    wall: int,
    *,
    since: int | None = None,
    lost: bool = False,
    crashed: bool = False,
    paused: bool = False,
    resumed: int = 0,
    released: int | None = None,
    trigger: str = "",
    backfill: int | None = None,
    canceled: bool = False,
) -> TickTurn:
    """Decide what the leader does at `wall`: an interrupted run, a due tick, a trigger or a retry, in that order.

    Args:
        known: the last known tick. If it is still running, it was interrupted, and is rerun or skipped according to
            `rules`. With no known tick the schedule is new, and has missed nothing.
        rules: the group's policy.
        wall: the wall clock in Unix milliseconds.
        since: when another process's last write was seen (default: now). A changed schedule applies from then.
        lost: a leader may have been lost together with its record. Ticks that it may have started are takeovers.
        crashed: the result of `implies_crash`. It counts against an interrupted tick.
        paused: due ticks, interrupted ticks and retries are skipped. A trigger still runs.
        resumed: when the last pause ended. What was due by then is skipped too, as a leader would have done.
        released: when the previous leader's lease ended, and so when the rerun of its tick became due (default: now).
        trigger: the id of the latest manual trigger. It runs after the due ticks, and only once, because its id is
            recorded.
        backfill: the `term.tick` that this trigger requests. Such a run is a takeover, as the tick may have run before.
        canceled: an operator has canceled `known`, so it is neither rerun nor retried.
    """
    is_new = known is None
    # Only a group with a recorded tick can be triggered, so without one the trigger is stale and counts as done.
    known = known or Tick(wall, NONE, trigger=trigger)
    known, rules = after_change(known, rules, wall, wall if since is None else since)
    if lost:
        known = replace(known, doubt=max(known.doubt, wall + DOUBT_MS))
    if drops_retry := canceled and known.attempts.retry_ms > 0:
        known = replace(known, attempts=known.attempts.with_retry(0))
    if known.work == RUNNING:
        if not crashed and not canceled:
            known = replace(known, failures=known.failures.after_interruption())
        rerun_paused = paused or (released is not None and released < resumed)
        known = _after_interruption(known, crashed=crashed, rerun=rules.rerun and not rerun_paused and not canceled)
    if known.work == RUNNING:
        return TickTurn(rules.follow(known), run=True, takeover=True)
    paused_until = wall if paused else resumed
    chosen, missed = _choose(known, rules, wall, paused_until)
    triggered = trigger not in ("", known.trigger) and (backfill is None or _may_backfill(backfill, known, rules, wall))
    backfill = backfill if triggered and chosen is None else None
    if chosen is None and (triggered or (is_new and rules.at_start and not paused)):
        chosen = _instant_for_trigger(missed[-1].last if missed else known.passed, rules, wall)
        known = known if chosen is None else replace(known, trigger=trigger)
    dropped = sum(skip.count or 1 for skip in missed if skip.reason == "doubt")
    known = replace(known, failures=known.failures.after_dropping(dropped))
    known = replace(known, skipped=shorten_skips([*known.skipped, *missed]))
    if chosen is not None:
        tick = replace(known, at=chosen, work=RUNNING, through=0, attempts=Attempts(), backfill=backfill)
        tick = replace(tick, latest="" if backfill is None else known.latest_work)
        return TickTurn(rules.follow(tick), run=True, takeover=chosen <= known.doubt or backfill is not None)
    if missed:
        known = replace(known, at=missed[-1].last, work=SKIPPED, through=0, attempts=Attempts(), backfill=None)
    elif 0 < known.attempts.retry_ms <= wall:
        return _retry(rules.follow(known), paused=known.attempts.retry_ms <= paused_until)
    return TickTurn(rules.follow(known), run=False, needs_write=is_new or lost or drops_retry or bool(known.skipped))


def _may_backfill(tick: int, known: Tick, rules: TickPolicy, wall: int) -> bool:
    """Return whether a backfill of `tick` may start now.

    It waits until the schedule is past that tick, which would otherwise run again without `takeover`. It also waits for
    a pending retry, which it would replace.
    """
    following = rules.following(known.passed)
    has_passed = tick <= wall and (following is None or tick < following)
    return rules.backfills and has_passed and not known.attempts.retry_ms


def _retry(tick: Tick, *, paused: bool) -> TickTurn:
    """Start the retry that is due, or drop it during a pause."""
    if paused:
        return TickTurn(replace(tick, attempts=tick.attempts.with_retry(0)), run=False)
    return TickTurn(replace(tick, work=RUNNING, attempts=tick.attempts.start_retry()), run=True, takeover=True)


def schedule_retry(tick: Tick, at: int) -> Tick:
    """Return a failed tick with a retry that is due at `at`, unless the next tick comes first."""
    return tick if tick.due is not None and tick.due <= at else replace(tick, attempts=tick.attempts.with_retry(at))


def _after_interruption(tick: Tick, *, crashed: bool, rerun: bool) -> Tick:
    """Return the new state of a tick that was left running. It stays `RUNNING` if it is to run again."""
    if crashed:
        attempts, failures = count_crash(tick.attempts, tick.failures, rerun=rerun)
        tick = replace(tick, attempts=attempts, failures=failures if tick.backfill is None else tick.failures)
    if rerun and not tick.attempts.exhausted:
        return tick
    work, reason = (FAILED, "crashed") if tick.attempts.exhausted else (INTERRUPTED, "interrupted")
    return replace(tick, work=work, skipped=(*tick.skipped, Skip(tick.at, 1, reason)))


def is_unrecorded(known: Tick | None, recorded: Tick | None) -> bool:
    """Return whether the `known` tick has finished although the record still shows it as running."""
    if known is None or recorded is None:
        return False
    return known.at == recorded.at and recorded.work == RUNNING and known.work != RUNNING


def ended(tick: Tick, work: str, rules: TickPolicy, started_at: int, wall: int) -> TickTurn:
    """Return what to record after a tick's job, which started at `started_at`, has finished in the state `work`.

    Ticks that fired during the run are skipped regardless of `catch_up`, because they were not missed. Ticks that were
    already due before it stay due, or a long run would lose them. A retry or a backfill never costs a tick.
    """
    tick, rules = after_change(tick, rules, wall, started_at)
    backlog, recent = _due(tick.passed, rules, wall)
    tick = replace(tick, work=work, skipped=())
    is_extra = tick.attempts.retries > 0 or tick.backfill is not None
    if recent and not is_extra and rules.due(backlog.first if backlog else recent[0]) > started_at:
        tick = replace(tick, through=recent[-1], skipped=shorten_skips(_skip(backlog, recent, lambda _tick: "overrun")))
    return TickTurn(rules.follow(tick), run=False)


def tick_lead_ms(known: Tick | None, wall: int) -> int:
    """Return how far the last tick is ahead of `wall`, or 0 if clock skew can explain it.

    Either the record came from a fast clock or our own clock is slow, and a process cannot tell which. So nothing runs
    until our clock reaches that tick. Trusting our own clock would let one host with a dead clock battery rerun a
    month of ticks.
    """
    difference = known.passed - wall if known else 0
    return difference if difference > DOUBT_MS else 0


def wait(tick: Tick, rules: TickPolicy, wall: int) -> int | None:
    """Return the milliseconds from `wall` until a retry or the next tick is due; None if there is neither."""
    if tick.attempts.retry_ms:  # it precedes the next tick
        return max(0, tick.attempts.retry_ms - wall)
    following = rules.following(tick.passed)
    return None if following is None else max(0, rules.due(following) - wall)


@dataclass(frozen=True, slots=True)
class _Backlog:
    """The due ticks that precede the last `MAX_CATCH_UP_TICKS`. `count` is None if they were not counted."""

    first: int
    last: int
    count: int | None


def _choose(known: Tick, rules: TickPolicy, wall: int, paused_until: int) -> tuple[int | None, list[Skip]]:
    """Return the due tick to run, if any, and the earlier ticks that are skipped."""
    backlog, recent = _due(known.passed, rules, wall)

    def skip_reason(tick: int) -> str:
        """Return the reason for skipping a tick, or an empty string if it can run."""
        if rules.due(tick) <= paused_until:
            return "paused"
        if tick <= known.doubt and not rules.rerun:
            return "doubt"
        if rules.deadline is not None and rules.due(tick) + rules.deadline < wall:
            return "deadline"
        if rules.catch_up == "skip" and rules.due(tick) < wall - rules.lateness:
            return "missed"
        return ""

    runnable = [tick for tick in recent if not skip_reason(tick)]
    run_all = rules.catch_up == "all"
    chosen = runnable[0 if run_all else -1] if runnable else None
    skipped = [tick for tick in recent if chosen is None or tick < chosen]
    return chosen, _skip(backlog, skipped, lambda tick: skip_reason(tick) or ("many" if run_all else "later"))


def _skip(backlog: _Backlog | None, ticks: list[int], reason_for: Callable[[int], str]) -> list[Skip]:
    """Return one entry for each series of consecutive ticks that are skipped for the same reason."""
    found = [Skip(backlog.last, backlog.count, reason_for(backlog.last))] if backlog else []
    for reason, group in itertools.groupby(ticks, reason_for):
        same = list(group)
        found.append(Skip(same[-1], len(same), reason))
    return found


def _due(after: int, rules: TickPolicy, wall: int) -> tuple[_Backlog | None, list[int]]:
    """Return the backlog and the last `MAX_CATCH_UP_TICKS` of the due ticks later than `after`.

    Millions may be due after a long outage, so only a recent window is enumerated.
    """

    def since(instant: int) -> Iterator[int]:
        return itertools.takewhile(lambda tick: rules.due(tick) <= wall, rules.schedule.after(instant))

    found = list(itertools.islice(since(after), MAX_CATCH_UP_TICKS + 1))
    if len(found) <= MAX_CATCH_UP_TICKS:
        return None, found
    first, window = found[0], 2 * (found[-1] - found[0] + rules.jitter)
    while True:
        begin = max(after, wall - window)
        found = list(since(begin))
        if len(found) > MAX_CATCH_UP_TICKS or begin == after:
            count = len(found) - MAX_CATCH_UP_TICKS if begin == after else None
            return _Backlog(first, found[-MAX_CATCH_UP_TICKS - 1], count), found[-MAX_CATCH_UP_TICKS:]
        window *= 2


def _instant_for_trigger(after: int, rules: TickPolicy, wall: int) -> int | None:
    """Return the time that identifies a triggered run, or None if the trigger must wait for the next tick.

    It is as close to now as possible, after every tick that is accounted for and before the next one. That one may be
    in the past, waiting for its jitter. It is never a whole second, because those identify cron ticks.
    """
    instant, following = max(after, wall) + 1, rules.following(after)
    end = YEAR_9999_MS if following is None else following
    instant = min(instant, end - 1)
    if instant % 1000 == 0:
        instant += 1 if instant + 1 < end else -1
    return instant if instant > after else None
