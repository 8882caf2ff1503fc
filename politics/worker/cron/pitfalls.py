"""Detects valid cron expressions and time zones that probably do not do what their author expects. Pure."""

import re
from collections.abc import Iterator

_FIELDS = (
    ("second", 60, 1, "minute"),
    ("minute", 60, 60, "hour"),
    ("hour", 24, 3600, "day"),
    ("day", None, 86_400, "month"),
    ("month", 12, None, "year"),
    ("day", 7, 86_400, "week"),
)
"""For each field: unit, number of values, length in seconds (None if they vary), and enclosing unit."""

_ZONES_WITHOUT_DST = {"EST": "America/New_York", "MST": "America/Denver"}


def find_pitfalls(fields: str) -> Iterator[str]:
    """Yield a warning for each pitfall in a valid expression of five or six fields."""
    parts = fields.split()
    parts = ["0"] * (len(parts) == 5) + parts
    for part, (unit, size, seconds, whole) in zip(parts, _FIELDS, strict=True):
        found = re.fullmatch(r"(\*|\d+)/(\d+)", part)
        step = int(found[2]) if found else 1
        if step == 1 or (size and size % step == 0):
            continue
        instead = f"it does not fire every {step} {unit}s"
        if seconds:
            length = step * seconds
            instead = f"for every {step} {unit}s use iteration_length = {length}, or every({length}) in a Scheduler"
        yield f"{part} restarts every {whole}; {instead}"
    for part, larger, (unit, _, _, whole) in zip(parts, parts[1:3], _FIELDS, strict=False):
        if part == "*" and re.fullmatch(r"\d+|(\*|\d+)/\d+", larger):
            yield f"the * in the {unit} field fires every {unit} of that {whole}; use 0 to fire once"
    day, month, weekday = parts[3:]
    if not day.startswith("*") and not weekday.startswith("*"):
        yield f"it fires on days that match either {day} or {weekday}; the second Friday of a month is 5#2"
    if day in ("29", "30", "31") and month == weekday == "*":
        yield f"months without a day {day} are skipped; L is the last day of each month"


def find_zone_pitfalls(name: str) -> Iterator[str]:
    """Yield a warning if a time zone's offset is not what its name suggests."""
    if name in _ZONES_WITHOUT_DST:
        yield f"{name} has no DST, unlike {_ZONES_WITHOUT_DST[name]}"
    elif found := re.fullmatch(r"Etc/GMT([+-])(\d+)", name):
        yield f"{name} is {found[2]} h {'behind' if found[1] == '+' else 'ahead of'} UTC"
