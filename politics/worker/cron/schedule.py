"""When ticks come due: cron expressions in a time zone, and intervals. Pure.

Instants are whole milliseconds since 1970 in UTC, as in `term.iteration` and in the metadata of the lease.
"""

import contextlib
import difflib
import itertools
import re
import zoneinfo
from collections.abc import Iterator, Sequence
from datetime import UTC, datetime, tzinfo
from typing import Protocol

from cronsim import CronSim, CronSimError

from election.durations import Duration, total_seconds
from election.errors import BadPolicy
from politics.worker.cron.pitfalls import find_pitfalls, find_zone_pitfalls

YEAR_9999_MS = 253_370_764_800_000
"""The beginning of the year 9999. No tick is that late, so that each has a date that Python can show."""

_FIELD_RANGES = {
    "Bad second": "0 to 59",
    "Bad minute": "0 to 59",
    "Bad hour": "0 to 23; the night is 22-23,0-5",
    "Bad day-of-month": "1 to 31, or L for the last day",
    "Bad month": "1 to 12, or JAN to DEC",
    "Bad day-of-week": "0 to 7, or SUN to SAT; the weekend is 6-7",
}
"""What a field may have, by what cronsim says if it has something else."""
_FOREIGN_SYNTAX = {
    r"TZ=": "write the time zone by itself, as in timezone='Europe/Berlin'",
    r"^@every": "for an interval write iteration_length without a schedule, or every() in a Scheduler",
    r"\?": "write five fields (minute hour day month weekday), * and not ?, and 0 for Sunday",
    r"^H\b": "write a minute, and set jitter if many must not begin at once",
}
"""What other programs understand, and what to write here."""
_TYPO_SIMILARITY = 0.8
_WEEKDAYS = ("SUN", "MON", "TUE", "WED", "THU", "FRI", "SAT")
_SOME_DAY = datetime(2000, 1, 1, tzinfo=UTC)

NICKNAMES = {
    "@hourly": "0 * * * *",
    "@daily": "0 0 * * *",
    "@midnight": "0 0 * * *",
    "@weekly": "0 0 * * 0",
    "@monthly": "0 0 1 * *",
    "@yearly": "0 0 1 1 *",
    "@annually": "0 0 1 1 *",
}


class Schedule(Protocol):
    """Says when ticks come due. All members of a group must have the same one."""

    zone: tzinfo
    """The time zone in which people read them."""
    surprises: Sequence[str]
    """What people may not expect of it, a sentence for each."""

    def after(self, instant: int) -> Iterator[int]:
        """Yield the instants after this one, in order, for ever or until the year 9999."""
        ...


class Cron:
    """The instants of a cron expression, by the rules of Debian's cron, as cronsim has them.

    If neither the minute nor the hour begins with `*`, and there is no field for seconds, each day has all its ticks
    once: a time that the clocks skip in spring comes due when they have been put forward, and one that they show twice
    in autumn comes due once. All other expressions follow elapsed time.

    Args:
        expression: five fields, or six, of which the first is for seconds; or `@hourly`, `@daily`, `@weekly`,
            `@monthly`, `@yearly`.
        timezone: a name such as "Europe/Berlin".

    Raises:
        BadPolicy: one of the two is wrong, or the expression never fires; the message names it.
    """

    def __init__(self, expression: str, timezone: str = "UTC") -> None:
        self.zone: tzinfo = find_zone(timezone)
        self._fields = NICKNAMES.get(expression.strip().lower(), expression) if isinstance(expression, str) else ""
        self._text = f"{expression!r} in {timezone}"
        try:
            CronSim(self._fields, _SOME_DAY)
        except CronSimError as exc:
            if schedule := _before_command(self._fields):  # the command is not quoted: it may contain a password
                raise BadPolicy(f"schedule {schedule!r} is followed by a command, as in a crontab: remove it") from exc
            raise BadPolicy(f"schedule {expression!r} {_describe_error(self._fields, exc)}") from exc
        try:
            next(CronSim(self._fields, _SOME_DAY))
        except StopIteration as exc:
            raise BadPolicy(f"schedule {expression!r} never fires: no date is like that within fifty years") from exc
        self.surprises: Sequence[str] = (*find_pitfalls(self._fields), *find_zone_pitfalls(timezone))

    def after(self, instant: int) -> Iterator[int]:
        """Yield the instants after this one, in order."""
        last = instant
        with contextlib.suppress(OverflowError):  # there is no year 10000
            for at in CronSim(self._fields, datetime.fromtimestamp(instant // 1000, self.zone)):
                # In an hour that the clocks show twice, cronsim may begin with an instant before this one.
                if (found := int(at.timestamp()) * 1000) > last:
                    yield (last := found)

    def __str__(self) -> str:
        return self._text


class Every:
    """The instants that are a whole number of intervals after the beginning of 1970, in UTC.

    Args:
        seconds: the interval; from a tenth of a second to a year, in whole milliseconds.

    Raises:
        BadPolicy: it is not such an interval.
    """

    def __init__(self, seconds: Duration) -> None:
        seconds = total_seconds(seconds)
        right = isinstance(seconds, int | float) and not isinstance(seconds, bool) and 0.1 <= seconds <= 366 * 86400
        if not right:
            raise BadPolicy(f"an interval must be a number of seconds from 0.1 to a year, not {seconds!r}")
        self.zone: tzinfo = UTC
        self.surprises: Sequence[str] = ()
        self._step, self._text = round(seconds * 1000), f"every {seconds:g} s"

    def after(self, instant: int) -> Iterator[int]:
        """Yield the instants after this one, in order."""
        return itertools.count((instant // self._step + 1) * self._step, self._step)

    def __str__(self) -> str:
        return self._text


class Prefixed:
    """A schedule whose first tick is given: it has that one, and those of another schedule after it."""

    def __init__(self, first: int, then: Schedule) -> None:
        self.zone: tzinfo = then.zone
        self.surprises: Sequence[str] = ()
        self._first, self._then = first, then

    def after(self, instant: int) -> Iterator[int]:
        """Yield the instants after this one, in order."""
        if instant < self._first:
            yield self._first
        yield from self._then.after(max(instant, self._first))


def find_zone(name: str) -> tzinfo:
    """Return the time zone of this name.

    Raises:
        BadPolicy: there is none; the message names a similar one, if there is one.
    """
    try:
        return UTC if name == "UTC" else zoneinfo.ZoneInfo(name)
    except (zoneinfo.ZoneInfoNotFoundError, ValueError, TypeError, OSError) as exc:
        known = zoneinfo.available_timezones()
        if not known:
            raise BadPolicy(f"this machine has no time zones, so not {name!r} either: pip install tzdata") from exc
        meant = _suggest_zone(str(name), known)
        hint = f": did you mean {meant!r}?" if meant else ": write a region and a city, as in 'Europe/Berlin'"
        if not meant and "US/Pacific" not in known:  # Debian and Ubuntu have moved such names into a package of its own
            hint += " (for old names, such as US/Pacific: pip install tzdata)"
        raise BadPolicy(f"there is no time zone {name!r}{hint}") from exc


def _suggest_zone(name: str, known: set[str]) -> str | None:
    """Return the zone that `name` misspells, or whose city it is.

    The region and the city must each be close. Names that merely look alike have different offsets, such as Asia/Mumbai
    and Asia/Dubai, or Etc/GMT+1 and Etc/GMT+11.
    """

    def similarity(one: str, other: str) -> float:
        return difflib.SequenceMatcher(None, one, other).ratio()

    if re.search(r"\d", name):
        return None
    typed = name.strip().casefold().replace(" ", "_").split("/")
    scores = {}
    for zone in sorted(known, key=lambda zone: (len(zone), zone)):
        parts = zone.casefold().split("/")
        if len(typed) == 1:
            scores[zone] = float(typed[0] == parts[-1] and (zone == "UTC" or len(parts) > 1))
        else:
            scores[zone] = min(similarity(typed[0], parts[0]), similarity(typed[-1], parts[-1]))
    best = max(scores, key=scores.__getitem__)
    return best if scores[best] > _TYPO_SIMILARITY else None


def to_datetime(instant: int) -> datetime:
    """Return an instant in milliseconds as a date and time in UTC."""
    return datetime.fromtimestamp(instant / 1000, UTC)


def _before_command(line: str) -> str:
    """Return the schedule of a crontab line that includes its command, or "" if `line` is not such a line."""
    parts = line.split()
    count = 1 if parts and parts[0].lower() in NICKNAMES else 5
    schedule, rest = " ".join(parts[:count]), parts[count:]
    weekday_or_year = rf"(?:[\d*?,/#L-]|{'|'.join(_WEEKDAYS)})+"
    if all(re.fullmatch(weekday_or_year, part.upper()) for part in rest):
        return ""
    try:
        CronSim(NICKNAMES.get(schedule.lower(), schedule), _SOME_DAY)
    except CronSimError:
        return ""
    # With six fields, the last one may also be a misspelled weekday after a seconds field.
    return "" if count == 5 and len(rest) == 1 and rest[0].upper().startswith(_WEEKDAYS) else schedule


def _describe_error(fields: str, exc: CronSimError) -> str:
    """Return what is wrong with an expression, as the end of a sentence."""
    parts = fields.split()
    if not parts:
        return "is empty: write five fields, such as '0 3 * * *'"
    for pattern, advice in _FOREIGN_SYNTAX.items():
        if re.search(pattern, fields):
            return f"is written for another program: {advice}"
    if parts[0].startswith("@"):
        return f"is none that we know: there are {', '.join(NICKNAMES)}"
    if re.search(r"[,/-]\s+\S|\S\s+[,/-]", fields):
        return "has a space inside a field: spaces separate fields, so write 8,20 or 1-5 without one"
    if len(parts) not in (5, 6):
        return f"has {len(parts)} fields; there are five: minute hour day month weekday, or six with seconds first"
    six = " (it has six fields, so the first is the second; there is no year field)"
    note = six if len(parts) == 6 and str(exc) != "Bad second" else ""
    try:
        CronSim(" ".join([*parts[:-2], "*", parts[-1]]), _SOME_DAY)
    except CronSimError:
        return _describe_field_error(str(exc)) + note
    if str(exc) == "Bad month":
        return _describe_field_error(str(exc)) + note
    return "never fires: no month that it names has such a day"


def _describe_field_error(trouble: str) -> str:
    allowed = f": it is {_FIELD_RANGES[trouble]}" if trouble in _FIELD_RANGES else ""
    return f"is no cron expression: {trouble[:1].lower()}{trouble[1:]}{allowed}"
