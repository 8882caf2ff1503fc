"""Of the ticks that are due, which one runs and why the others are skipped. Pure. Start at `choose`."""

import itertools
from collections.abc import Callable, Iterator
from dataclasses import dataclass

from politics.worker.cron.policy import TickPolicy
from politics.worker.cron.state import Skip, Tick

MAX_CATCH_UP_TICKS = 100
"""The maximum number of missed ticks that `catch_up="all"` runs."""


@dataclass(frozen=True, slots=True)
class _Backlog:
    """The due ticks that precede the last `MAX_CATCH_UP_TICKS`. `count` is None if they were not counted."""

    first: int
    last: int
    count: int | None


def choose(known: Tick, rules: TickPolicy, wall: int, paused_until: int) -> tuple[int | None, list[Skip]]:
    """Return the due tick to run, if any, and the earlier ticks that are skipped."""
    backlog, recent = _due(known.passed, rules, wall)

    def obstacle(tick: int) -> str:
        """Return the key in `SKIP_REASONS` that keeps a tick from running, or an empty string if it can run."""
        if rules.due(tick) <= paused_until:
            return "paused"
        if tick <= known.doubt and not rules.rerun:
            return "doubt"
        if rules.deadline is not None and rules.due(tick) + rules.deadline < wall:
            return "deadline"
        if rules.catch_up == "skip" and rules.due(tick) < wall - rules.lateness:
            return "missed"
        return ""

    if rules.catch_up == "all":
        pick = min  # the later ones stay due, and run in the next turns
        passed_over = "many"
    else:
        pick = max
        passed_over = "later"
    chosen = pick((tick for tick in recent if not obstacle(tick)), default=None)
    skipped = [tick for tick in recent if chosen is None or tick < chosen]
    return chosen, _skips(backlog, skipped, lambda tick: obstacle(tick) or passed_over)


def overrun(known: Tick, rules: TickPolicy, started_at: int, wall: int) -> list[Skip]:
    """Return the ticks that fired during the run of `known`, which lasted from `started_at` until `wall`.

    If a tick was already due before the run, none is returned: they all stay due, or a long run would lose that tick.
    """
    backlog, recent = _due(known.passed, rules, wall)
    if not recent:
        return []
    first = backlog.first if backlog else recent[0]
    if rules.due(first) <= started_at:
        return []
    return _skips(backlog, recent, lambda _tick: "overrun")


def _skips(backlog: _Backlog | None, ticks: list[int], reason_for: Callable[[int], str]) -> list[Skip]:
    """Return one entry for each series of consecutive ticks that are skipped for the same reason."""
    skips = []
    if backlog:
        skips.append(Skip(backlog.last, backlog.count, reason_for(backlog.last)))
    for reason, group in itertools.groupby(ticks, reason_for):
        series = list(group)
        skips.append(Skip(series[-1], len(series), reason))
    return skips


def _due(after: int, rules: TickPolicy, wall: int) -> tuple[_Backlog | None, list[int]]:
    """Return the backlog and the last `MAX_CATCH_UP_TICKS` of the due ticks later than `after`."""

    def due_since(instant: int) -> Iterator[int]:
        return itertools.takewhile(lambda tick: rules.due(tick) <= wall, rules.schedule.after(instant))

    earliest = list(itertools.islice(due_since(after), MAX_CATCH_UP_TICKS + 1))
    if len(earliest) <= MAX_CATCH_UP_TICKS:
        return None, earliest

    # Millions may be due after a long outage, and a schedule cannot be read backwards. So enumerate only a recent
    # window, and widen it until it holds enough ticks.
    window = 2 * (earliest[-1] - earliest[0] + rules.jitter)
    while True:
        begin = max(after, wall - window)
        found = list(due_since(begin))
        is_complete = begin == after
        if is_complete or len(found) > MAX_CATCH_UP_TICKS:
            break
        window *= 2
    older = found[:-MAX_CATCH_UP_TICKS]
    count = len(older) if is_complete else None
    return _Backlog(earliest[0], older[-1], count), found[-MAX_CATCH_UP_TICKS:]
