"""What `politics status --check` tells a monitoring system: a status and a sentence or more. Pure.

Nagios, Icinga, Checkmk and others take the exit status of a plugin for the status, and show the first line that it
prints.
"""

import enum
from collections.abc import Mapping, Sequence
from datetime import UTC, datetime
from typing import Any

from politics.ops.overview.incidents import HOUR, Trouble


class Status(enum.IntEnum):
    """The exit statuses of a plugin."""

    OK = 0
    WARNING = 1
    CRITICAL = 2
    UNKNOWN = 3


WARNINGS = frozenset({"failed", "overdue", "paused"})
"""The kinds of trouble that may pass by themselves, and a pause, which somebody has wanted and may have forgotten. All
others are critical: nobody does the work, or two do."""
MOST = 10
"""How many troubles are told. The rest is counted."""


def ours(rows: Sequence[dict[str, Any]]) -> list[dict[str, Any]]:
    """Return the groups to check if none was named.

    All members of a group may use another store than the one looked at. Then they belong to somebody else on this
    network.
    """
    return [row for row in rows if row["split"] or not row["elsewhere"]]


def verdict(troubles: Sequence[Trouble], rows: Sequence[Mapping[str, Any]]) -> tuple[Status, str]:
    """Return the worst status of all groups, and why.

    Args:
        troubles: what is wrong, the most important first.
        rows: the groups that were looked at.
    """
    if not troubles:
        groups = [row for row in rows if row["group"] is not None]
        text = _what_is_fine(groups[0]) if len(groups) == 1 else f"{len(groups)} groups are in order."
        return (Status.OK, text) if groups else (Status.UNKNOWN, "No group is known: name those to check.")
    minor = [trouble for trouble in troubles if trouble.kind in WARNINGS]
    worst = [trouble for trouble in troubles if trouble.kind not in WARNINGS]
    told = [_told(each) for each in (*worst, *minor)]
    more = [f"And {len(told) - MOST} more."] if len(told) > MOST else []
    return Status.CRITICAL if worst else Status.WARNING, _joined(*told[:MOST], *more)


def verdict_on_runs(rows: Sequence[Mapping[str, Any]], within: float, now: float) -> tuple[Status, str]:
    """Return whether each group has had a successful run that started in the last `within` seconds, and when.

    Workers and `politics lock` record that, but a restarted memcached forgets it. A group that works continuously must
    have had a leader in that time. `now` is the wall clock, in seconds since 1970.
    """
    told: dict[Status, list[str]] = {Status.CRITICAL: [], Status.UNKNOWN: [], Status.OK: []}
    for row in rows:
        status, text = _last_run(row, now - within)
        running = row["leader"] and (row.get("work") == "running" or not (row.get("work") or _is_continuous(row)))
        told[status].append(f"{row['group']}: {text}{'. One runs now' if running else ''}.")
    worst = next(status for status, texts in told.items() if texts)
    return worst, " ".join(told[worst])


def _last_run(row: Mapping[str, Any], earliest: float) -> tuple[Status, str]:
    """Return whether one group has run since `earliest`, in seconds since 1970, and why."""
    if ran := row.get("succeeded") or row.get("ran"):
        late = datetime.fromisoformat(ran).timestamp() < earliest
        return Status.CRITICAL if late else Status.OK, f"The last run that ended well began at {ran}"
    if row["state"] == "unknown" or (row["state"] in ("vacant", "restored") and row["members"]):
        return Status.UNKNOWN, "The store knows of no run. It may have been restarted since"
    if "shards" in row:
        free = row["shards"]["free"]
        return (Status.CRITICAL, f"Shards without an owner: {free}") if free else (Status.OK, "Each shard has an owner")
    if _is_continuous(row) and not row.get("trouble"):
        if row["written"] < earliest:
            return Status.CRITICAL, "It has had no leader in that time"
        return Status.OK, "It runs continuously, and has had a leader in that time"
    if row.get("work") in ("none", "running") and not row["failures"]:
        elected = row["fence"] / 1000  # a fence is about the time of its election
        if (elected if row["work"] == "none" else row["written"]) >= earliest:
            return Status.UNKNOWN, "No finished run is recorded yet"
    return Status.CRITICAL, row.get("trouble") or "No run has ended well"


def _is_continuous(row: Mapping[str, Any]) -> bool:
    """Return whether a group has no separate runs, unlike a lock, an interval worker or a schedule."""
    return "written" in row and not row.get("work") and bool(row["members"] or row.get("continuous"))


def _joined(*texts: str) -> str:
    """Return these texts as one. Each is a sentence, but an error of the work may end without a full stop."""
    return " ".join([*(text if text.endswith(".") else f"{text}." for text in texts[:-1]), texts[-1]])


def _told(trouble: Trouble) -> str:
    text = f"{trouble.about}: {trouble.text}" if trouble.about else trouble.text
    if trouble.since is None or trouble.seen - trouble.since < HOUR:
        return text
    return _joined(text, f"Since {datetime.fromtimestamp(trouble.since, UTC):%Y-%m-%dT%H:%M:%SZ}.")


def _what_is_fine(row: Mapping[str, Any]) -> str:
    if row["leader"]:
        return "{}: {host}:{pid} leads.".format(row["group"], **row["leader"])
    if "shards" in row:
        return f"{row['group']}: each shard has an owner."
    return f"{row['group']}: {'the next tick is due at ' + row['next'] if row.get('next') else 'free'}."


def line(status: Status, text: str) -> str:
    """Return the line to print. What follows a `|` would count as performance data, so there is none."""
    return f"{status.name} - {text}".replace("|", "/")
