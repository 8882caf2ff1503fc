"""Which tick of a schedule is due, and whether its work is run. Pure.

A tick is named by its scheduled instant, in milliseconds since 1970. The metadata in the lease's record says what is
known of the last one: `{"tick": 1764036000000, "work": "ran", "next": 1764122400000}`. `Tick` has all fields.

- Wall clocks decide when a tick is run. They never decide who runs it, nor whether it is run again. docs/proof.md shows
  that no tick is run twice without `takeover`.
- If the schedule is changed, `next` in that metadata says what the old one would have run: see `after_change`.
- Every tick is accounted for. If it is run, one event says how that ended. If not, it is skipped for one of
`SKIP_REASONS`,
  and an event says so. It gets a second event only if it was interrupted, or with `takeover`.
"""

import hashlib
import itertools
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass, field, replace
from typing import Any, TypeGuard

from election.durations import YEAR_SECONDS, to_seconds
from election.errors import BadPolicy
from politics.worker.attempts import MAX_CRASHES, Attempts, read_attempts
from politics.worker.cron.schedule import YEAR_9999_MS, Prefixed, Schedule
from politics.worker.slots import FAILURES, Failures, count_crash, read_failures, read_success, success_note

YEAR = 366 * 24 * 3600.0
RUNNING, RAN, FAILED, INTERRUPTED, SKIPPED, NONE = "running", "ran", "failed", "interrupted", "skipped", "none"
STATES = (RUNNING, RAN, FAILED, INTERRUPTED, SKIPPED, NONE)
CATCH_UP = ("latest", "all", "skip")
SKIP_REASONS = {
    "interrupted": "it was interrupted, and is not run again",
    "crashed": Attempts(MAX_CRASHES).error,
    "doubt": "a leader that was lost with its record may have begun it, and it is not run again",
    "overrun": "it came due while the one before still ran",
    "paused": "the group is paused",
    "deadline": "it could not begin within its deadline",
    "missed": "it was missed, and catch_up is 'skip'",
    "later": "a later one is run in its place",
    "many": "a hundred later ones are made up for, and no more",
}
"""Why ticks are not run: the word in the metadata, and a sentence for people."""
MAX_SKIP_ENTRIES = 4
"""The most entries for skipped ticks in the metadata, so that it fits into a record of 1 KB."""
MAX_SKIPS_READ = 6
"""Older versions write up to this many entries."""
MAX_TRIGGER_LENGTH = 64
"""The most characters in the name of an order to run at once. All are printable ASCII, so that the record has room."""
MAX_CATCH_UP_TICKS = 100
"""How many missed ticks are made up for, at most."""
DOUBT_MS = 60_000
"""We assume that no two wall clocks of a group differ by more. So a leader that was lost together with its record may
have begun the ticks of the next minute."""
EARLIEST_VALID_CLOCK_MS = 1_735_689_600_000
"""The beginning of 2025. A clock that shows an earlier time has not been set since its machine was started."""
LATENESS_MS = 2000
"""A tick is on time if it begins within one lease and this many milliseconds. So a failover misses nothing."""


@dataclass(frozen=True, slots=True)
class Skip:
    """Ticks that follow each other and are not run: the last of them, how many (None: not counted), and why.

    `reason` is one of `SKIP_REASONS`. `again`: an earlier leader may have reported them.
    """

    last: int
    count: int | None
    reason: str
    again: bool = False


@dataclass(frozen=True, slots=True)
class Tick:
    """The last tick that was begun or skipped. Before there is one, `at` is the moment of the first election.

    Args:
        at: its name, the scheduled instant.
        work: one of `STATES`.
        through: ticks up to this instant are accounted for; 0: those up to `at`.
        doubt: ticks up to this instant may have been begun by a leader that was lost together with its record.
        trigger: the last order to run at once that was carried out.
        skipped: the ticks before it that are not run, until they have been reported.
        following: the next tick, by the schedule of the process that wrote this; None: it is unknown.
        due: when that comes due, with its jitter.
        failures: what has failed up to now, whoever led.
        attempts: the unsuccessful attempts at this tick.
        succeeded: when the last successful run started; 0 if none is recorded.
    """

    at: int
    work: str = RUNNING
    through: int = 0
    doubt: int = 0
    trigger: str = ""
    skipped: tuple[Skip, ...] = ()
    following: int | None = field(default=None, compare=False)
    due: int | None = field(default=None, compare=False)
    failures: Failures = field(default=Failures(), compare=False)
    attempts: Attempts = field(default=Attempts(), compare=False)
    succeeded: int = field(default=0, compare=False)

    @property
    def passed(self) -> int:
        """The instant up to which ticks are accounted for."""
        return max(self.at, self.through)

    def note(self) -> dict[str, Any]:
        """Return the metadata that tells others of this."""
        told: dict[str, Any] = {"tick": self.at, "work": self.work}
        if self.following is not None:
            told["next"] = self.following
        if self.through > self.at:
            told["through"] = self.through
        if self.doubt > self.at:
            told["doubt"] = self.doubt
        if self.trigger:
            told["trigger"] = self.trigger
        told |= self.attempts.note() | success_note(self.succeeded)
        if self.failures.count:  # always written, or a crash would clear the alert
            told[FAILURES] = self.failures.count
        if self.skipped:
            told["skipped"] = [[skip.last, skip.count, skip.reason] for skip in self.skipped]
            return told  # what follows is for people. It can wait until there is room again
        if self.due not in (None, self.following):
            told["due"] = self.due
        return told | self.failures.note()


@dataclass(frozen=True, slots=True)
class TickTurn:
    """What a leader does next: it writes `tick`, with the ticks that it skips, and then may run it.

    Args:
        tick: what to write.
        run: whether the work of the tick is run.
        takeover: whether an earlier leader may have begun it.
        news: whether anything has to be written.
    """

    tick: Tick
    run: bool
    takeover: bool = False
    needs_write: bool = True

    def note(self, *, reported: bool) -> dict[str, Any]:
        """Return the metadata that tells others of this. What is skipped is in it until it has been `reported`."""
        return (replace(self.tick, skipped=()) if reported else self.tick).note()


@dataclass(frozen=True, slots=True)
class TickPolicy:
    """What a group does with its ticks: the settings of `TokenWorker`, in milliseconds."""

    group: str
    schedule: Schedule
    catch_up: str = "latest"
    deadline: int | None = None
    jitter: int = 0
    lateness: int = 10_000 + LATENESS_MS
    rerun: bool = True

    def due(self, tick: int) -> int:
        """Return when a tick comes due. Its jitter is a hash of group and tick, so that all members agree on it."""
        if not self.jitter:
            return tick
        digest = hashlib.sha256(f"{self.group} {tick}".encode()).digest()
        return tick + int.from_bytes(digest[:8]) * self.jitter // 2**64

    def following(self, tick: int) -> int | None:
        """Return the next tick after this one; None if there is none before the year 9999."""
        following = next(iter(self.schedule.after(tick)), None)
        return following if following is not None and following < YEAR_9999_MS else None

    def follow(self, tick: Tick) -> Tick:
        """Return this tick with the one that comes after all that are accounted for."""
        following = self.following(tick.passed)
        return replace(tick, following=following, due=None if following is None else self.due(following))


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
    """Return the rules that these settings make; times are in seconds.

    Raises:
        BadPolicy: one of them cannot work; the message names it.
    """
    if catch_up not in CATCH_UP:
        raise BadPolicy(f"catch_up must be 'latest', 'all' or 'skip', not {catch_up!r}")
    if deadline is not None:
        to_seconds(deadline, "deadline", positive=True, maximum=YEAR_SECONDS)
    if jitter != 0 or isinstance(jitter, bool):
        to_seconds(jitter, "jitter", positive=True, maximum=YEAR_SECONDS)
    return TickPolicy(
        group,
        schedule,
        catch_up,
        None if deadline is None else round(deadline * 1000),
        round(jitter * 1000),
        round(lease_ttl * 1000) + LATENESS_MS,
        rerun,
    )


def read_note(note: Mapping[str, Any]) -> Tick | None:
    """Return the tick in the metadata of a record; None if there is none."""
    at, work, through, doubt = note.get("tick"), note.get("work"), note.get("through", 0), note.get("doubt", 0)
    if not all(map(_is_number, (at, through, doubt))) or work not in STATES:
        return None
    assert isinstance(at, int)
    through, doubt = (
        instant if instant > at else 0 for instant in (through, doubt)
    )  # an earlier instant means nothing
    trigger, skipped = read_trigger(note.get("trigger")), _read_skipped(note.get("skipped"))
    known = Tick(at, work, through, doubt, trigger, skipped, failures=read_failures(note))
    known = replace(known, attempts=read_attempts(note), succeeded=read_success(note))
    following, due = note.get("next"), note.get("due")
    if not _is_number(following) or following <= known.passed:
        return known
    return replace(known, following=following, due=due if _is_number(due) and due > following else following)


def _read_skipped(entries: object) -> tuple[Skip, ...]:
    """Return the skipped ticks in the metadata; none if any of it is not as we write it."""
    found = []
    for entry in entries if isinstance(entries, list) and len(entries) <= MAX_SKIPS_READ else []:
        match entry:
            case [last, count, str(reason)] if _is_number(last) and (count is None or _is_number(count)):
                found.append(Skip(last, count, reason, again=True))
            case _:
                return ()
    return _shorten(found) if all(skip.reason in SKIP_REASONS for skip in found) else ()


def _is_number(value: object) -> TypeGuard[int]:
    """Return whether it may be an instant of ours, or a number of ticks."""
    return type(value) is int and 0 <= value < YEAR_9999_MS


def read_trigger(name: object) -> str:
    """Return the name of an order to run at once; empty if the metadata has no room for it."""
    if not isinstance(name, str) or len(name) > MAX_TRIGGER_LENGTH:
        return ""
    return name if name.isascii() and name.isprintable() else ""


def merge(known: Tick | None, seen: Tick | None, wall: int) -> Tick | None:
    """Return what is known after one more look. Ticks only grow, and what has ended does not begin again.

    But what is far ahead of our clock is forgotten once the record has an earlier tick: see `is_void`.
    """
    if known is None or seen is None:
        return seen or known
    if seen.at < known.at and tick_lead_ms(known, wall):
        return seen
    doubt, trigger = max(known.doubt, seen.doubt), seen.trigger or known.trigger
    if (seen.passed, seen.at, seen.work != RUNNING) >= (known.passed, known.at, known.work != RUNNING):
        return replace(seen, doubt=doubt, trigger=trigger)
    return replace(known, doubt=doubt, trigger=trigger)


def is_void(known: Tick, forgotten: object, wall: int) -> bool:
    """Return whether to begin anew, as if the record had been lost with its leader.

    That is so after an operator has ordered to forget this very tick, if our clock says too that it is far ahead. It
    is also so if the tick was written by a clock that had not been set yet. A tick that was interrupted comes first.
    """
    if known.work == RUNNING:
        return False
    return (
        known.passed == forgotten and tick_lead_ms(known, wall) > 0
    ) or known.passed < EARLIEST_VALID_CLOCK_MS <= wall


def after_change(known: Tick, rules: TickPolicy, wall: int, since: int) -> tuple[Tick, TickPolicy]:
    """Return both in such a way that only what the schedule in force would have run counts as missed.

    Whoever wrote `known` had another schedule if it names another next tick than ours. Before that tick nothing was
    due, whatever our schedule says. If it has come due, it is missed, and our schedule counts after it. If not, ours
    counts from `since`, when we saw the last sign of the other one. So no tick that both have is lost, and none is run
    twice.
    """
    if known.following in (None, rules.following(known.passed)):
        return known, rules
    # While our clock is behind the last tick, we cannot tell what is due, and leave everything as it is.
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
    trigger: str = "",
) -> TickTurn:
    """Return what to do as the leader at `wall`, the wall clock in milliseconds.

    Args:
        known: the last tick that is known of. If it was left running, it was interrupted, and is run again or skipped,
            as the rules say. If none is known, the first one is the next to come: a new schedule has missed nothing.
        rules: the group's.
        wall: now.
        since: when we saw the last write of another process; None: now. If the schedule was changed, ours counts from
            then on.
        lost: a leader may have been lost together with its record. Then the ticks that it may have begun are takeovers.
        crashed: what `implies_crash` returned. It counts against an interrupted tick.
        paused: due ticks are skipped, and so is an interrupted tick. A trigger is still carried out.
        trigger: the name of the last order to run at once. It is carried out after the ticks that are due. The metadata
            names the last order that was carried out, so none is carried out twice.
    """
    news = known is None
    # Only a group with ticks can get an order. So if no tick is known, the order is an old one, and counts as done.
    known = known or Tick(wall, NONE, trigger=trigger)
    known, rules = after_change(known, rules, wall, wall if since is None else since)
    if lost:
        known = replace(known, doubt=max(known.doubt, wall + DOUBT_MS))
    if known.work == RUNNING:
        known = _after_interruption(known, crashed=crashed, rerun=rules.rerun and not paused)
    if known.work == RUNNING:
        return TickTurn(rules.follow(known), run=True, takeover=True)
    chosen, missed = _choose(known, rules, wall, paused)
    if chosen is None and trigger and trigger != known.trigger:
        chosen = _instant_for_trigger(missed[-1].last if missed else known.passed, rules, wall)
        known = known if chosen is None else replace(known, trigger=trigger)
    takeover = chosen is not None and chosen <= known.doubt
    skipped = [*known.skipped, *missed]
    known = replace(known, skipped=_shorten(skipped))
    if chosen is not None:
        tick = replace(known, at=chosen, work=RUNNING, through=0, attempts=Attempts())
    elif missed:
        tick = replace(known, at=missed[-1].last, work=SKIPPED, through=0, attempts=Attempts())
    else:
        tick = known
    news = news or lost or chosen is not None or bool(skipped)
    return TickTurn(rules.follow(tick), chosen is not None, takeover, news)


def _after_interruption(tick: Tick, *, crashed: bool, rerun: bool) -> Tick:
    """Return the new state of a tick that was left running. It stays `RUNNING` if it is to run again."""
    if crashed:
        attempts, failures = count_crash(tick.attempts, tick.failures, rerun=rerun)
        tick = replace(tick, attempts=attempts, failures=failures)
    if rerun and not tick.attempts.exhausted:
        return tick
    work, reason = (FAILED, "crashed") if tick.attempts.exhausted else (INTERRUPTED, "interrupted")
    return replace(tick, work=work, skipped=(*tick.skipped, Skip(tick.at, 1, reason)))


def is_unrecorded(known: Tick | None, recorded: Tick | None) -> bool:
    """Return whether the `known` tick has finished although the record still shows it as running."""
    if known is None or recorded is None:
        return False
    return known.at == recorded.at and recorded.work == RUNNING and known.work != RUNNING


def ended(tick: Tick, work: str, rules: TickPolicy, begun: int, wall: int) -> TickTurn:
    """Return what to write when the work of a tick has ended as `work` says. It began at `begun`.

    Ticks that came due while it ran are skipped, whatever `catch_up` says: nobody has missed them. Ticks that were due
    before it began stay due. Otherwise a long run would lose them.
    """
    tick, rules = after_change(tick, rules, wall, begun)
    older, recent = _due(tick.passed, rules, wall)
    tick = replace(tick, work=work, skipped=())
    if recent and rules.due(older.first if older else recent[0]) > begun:
        tick = replace(tick, through=recent[-1], skipped=_shorten(_skip(older, recent, lambda _tick: "overrun")))
    return TickTurn(rules.follow(tick), run=False)


def tick_lead_ms(known: Tick | None, wall: int) -> int:
    """Return by how many milliseconds the last tick is ahead of `wall`; 0 if the clocks of a group may differ so much.

    If it is further ahead, either the record is wrong, because somebody's clock was fast, or our own clock is slow. A
    process cannot tell which. So nothing is run until our clock has reached that tick. If a process believed its own
    clock, one machine with a dead clock battery would run the ticks of a month again.
    """
    difference = known.passed - wall if known else 0
    return difference if difference > DOUBT_MS else 0


def wait(tick: Tick, rules: TickPolicy, wall: int) -> int | None:
    """Return the milliseconds from `wall` until the next tick after `tick` is due; None if there is none."""
    following = rules.following(tick.passed)
    return None if following is None else max(0, rules.due(following) - wall)


@dataclass(frozen=True, slots=True)
class _Backlog:
    """The due ticks that precede the last `MAX_CATCH_UP_TICKS`. `count` is None if they were not counted."""

    first: int
    last: int
    count: int | None


def _choose(known: Tick, rules: TickPolicy, wall: int, paused: bool) -> tuple[int | None, list[Skip]]:
    """Return the tick to run of those that are due, if any, and those before it that are skipped."""
    older, recent = _due(known.passed, rules, wall)

    def unfit(tick: int) -> str:
        """Return why a tick cannot be run; empty if it can."""
        if paused:
            return "paused"
        if tick <= known.doubt and not rules.rerun:
            return "doubt"
        if rules.deadline is not None and rules.due(tick) + rules.deadline < wall:
            return "deadline"
        if rules.catch_up == "skip" and rules.due(tick) < wall - rules.lateness:
            return "missed"
        return ""

    fit = [tick for tick in recent if not unfit(tick)]
    every = rules.catch_up == "all"
    chosen = fit[0 if every else -1] if fit else None
    passed = [tick for tick in recent if chosen is None or tick < chosen]
    return chosen, _skip(older, passed, lambda tick: unfit(tick) or ("many" if every else "later"))


def _skip(older: _Backlog | None, ticks: list[int], why: Callable[[int], str]) -> list[Skip]:
    """Return entries for these ticks: one for all that follow each other and are skipped for the same reason."""
    found = [Skip(older.last, older.count, why(older.last))] if older else []
    for reason, group in itertools.groupby(ticks, why):
        same = list(group)
        found.append(Skip(same[-1], len(same), reason))
    return found


def _shorten(skipped: list[Skip]) -> tuple[Skip, ...]:
    """Merge the first entries into one if there are more than `MAX_SKIP_ENTRIES`."""
    first, rest = skipped[: 1 - MAX_SKIP_ENTRIES], skipped[1 - MAX_SKIP_ENTRIES :]
    if len(first) < 2:
        return tuple(skipped)
    counts = [skip.count for skip in first]
    count = None if None in counts else sum(filter(None, counts))
    return (replace(first[-1], count=count, again=any(skip.again for skip in first)), *rest)


def _due(after: int, rules: TickPolicy, wall: int) -> tuple[_Backlog | None, list[int]]:
    """Return the last `MAX_CATCH_UP_TICKS` ticks after `after` that are due, and what is known of older ones.

    After a long time millions may be due. So only those in a window before now are listed, and the others not counted.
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
    """Return an instant to name a run that was ordered; None if there is none before the next tick: the order waits.

    The instant is now if possible. It is after all ticks that are accounted for, and before the next tick, which may be
    in the past already and wait for its jitter. It is never a whole second, since those name the ticks of a crontab.
    """
    name, following = max(after, wall) + 1, rules.following(after)
    end = YEAR_9999_MS if following is None else following
    name = min(name, end - 1)
    if name % 1000 == 0:
        name += 1 if name + 1 < end else -1
    return name if name > after else None
