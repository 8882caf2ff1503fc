"""What a cron expression and a time zone do that people who write them often do not expect. Pure.

Each of these is allowed, and does what it does in cron.
"""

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
"""What each field counts, how many there are (None: that varies), how many seconds one lasts, and in what it counts."""

_ZONES_WITHOUT_DST = {"EST": "America/New_York", "MST": "America/Denver"}


def find_pitfalls(fields: str) -> Iterator[str]:
    """Yield a sentence for each surprise in a cron expression of five or six fields that is right."""
    parts = fields.split()
    parts = ["0"] * (len(parts) == 5) + parts
    for part, (unit, size, seconds, whole) in zip(parts, _FIELDS, strict=True):
        found = re.fullmatch(r"(\*|\d+)/(\d+)", part)
        step = int(found[2]) if found else 1
        if step == 1 or (size and size % step == 0):
            continue
        instead = f"so it is not every {step} {unit}s"
        if seconds:
            length = step * seconds
            instead = f"for every {step} {unit}s write iteration_length = {length}, or every({length}) in a Scheduler"
        yield f"{part} counts anew in each {whole}; {instead}"
    for part, larger, (unit, _, _, whole) in zip(parts, parts[1:3], _FIELDS, strict=False):
        if part == "*" and re.fullmatch(r"\d+|(\*|\d+)/\d+", larger):
            yield f"the * for the {unit} means each {unit} of that {whole}; write 0 to run it once"
    day, month, weekday = parts[3:]
    if not day.startswith("*") and not weekday.startswith("*"):
        yield f"a day that matches one of {day} and {weekday} is enough; the second Friday of a month is 5#2"
    if day in ("29", "30", "31") and month == weekday == "*":
        yield f"months without a day {day} are left out; L is the last day of each month"


def find_zone_pitfalls(name: str) -> Iterator[str]:
    """Yield a sentence if the hours of a time zone are not those that its name lets people expect."""
    if name in _ZONES_WITHOUT_DST:
        yield f"{name} has no summer time, unlike {_ZONES_WITHOUT_DST[name]}"
    elif found := re.fullmatch(r"Etc/GMT([+-])(\d+)", name):
        yield f"{name} is {found[2]} h {'behind' if found[1] == '+' else 'ahead of'} UTC"
