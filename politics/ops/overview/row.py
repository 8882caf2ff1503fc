"""What the store says of one group: a row, which is a plain dictionary. And how much it matters if there are many."""

import math
import re
from collections.abc import Mapping
from typing import Any

from election import BadPolicy
from election.errors import BadRecord
from election.locks.rules import inherited_metadata
from election.record import Record, State, is_retired
from politics.ops.overview.runs import of_runs
from politics.ops.overview.summaries import next_tick
from politics.sharding import ownership
from politics.sharing.connections import look as look_at_coordinator
from politics.sharing.feeds.position import POSITION_KEY
from politics.sharing.feeds.state import FeedState
from politics.worker.agenda import PAUSED, format_instant
from politics.worker.cron import ticks
from politics.worker.cron.schedule import YEAR_9999_MS
from politics.worker.slots import read_failures, read_note

ANSWER = 1.0
"""Seconds that a leader has to answer who has which bucket."""
DAY, WEEK = 86400.0, 7 * 86400.0
"""If there are many groups, a lease whose holder fell silent is shown for a day, and a group that has lost its workers
for a week. So you still find it after a weekend."""
TIMES = ("written", "ttl", "ends", "due", "succeeded", "continuous")
"""Keys of a row that `politics status --json` leaves out: when the record was written, the seconds of its lease, and
when its slot ends or its next tick comes due. `written`, `ends` and `due` are seconds since 1970, on the clock
that wrote it. The last two are for `--ran-within`: see `of_runs`."""


def describe(look: ownership.Look, group: str, where: str, now: float, answer: float = ANSWER) -> dict[str, Any]:
    """Return what the store says of one group: a row.

    Args:
        look: returns the record of a lease, as `election.look` does.
        group: the name of the group.
        where: the store's address, as it may be shown.
        now: the wall clock in seconds.
        answer: seconds in which a leader must say who has which bucket; 0: it is not asked.
    """
    row: dict[str, Any] = {"group": group, "state": "unknown", "leader": None, "store": where}
    try:
        record = look(group)
    except (BadRecord, BadPolicy) as exc:  # the store may list what is no name of a group
        return {**row, "state": "unreadable", "trouble": str(exc)}
    if record is None:
        records = ownership.read_shard_records(look, group)
        written = max((record.at_ms / 1000 for record in records if record), default=now)
        sharded = {"state": "sharded", "shards": ownership.describe_ownership(records, now), "written": written}
        return {**row, **sharded} if records else row
    slot, tick = read_note(record.note, 0.0, math.inf), ticks.read_note(record.note)
    silent, left, failures = silence(record, now), lease_left(record, now), read_failures(record.note)
    assigned = look_at_coordinator(record.note, answer if left else 0.0)
    feed = FeedState.of(record)
    if feed.over is True:
        assigned = {"items": feed.progress.mark, "done": feed.progress.mark, "hands": {}}
    return {
        **row,
        "state": state_of(record, left),
        "leader": {"host": record.host, "pid": record.pid} if record.state is State.HELD else None,
        "fence": record.fence,
        "slot": slot.number if slot else None,
        "work": ("done" if slot.done else "running") if slot else tick.work if tick else None,
        **(of_tick(tick, record.note.get("next")) if tick else {}),
        **({"feed": {**assigned, "aside": feed.aside}} if assigned and POSITION_KEY in record.note else {}),
        **({"buckets": assigned} if assigned and POSITION_KEY not in record.note else {}),
        **({"trouble": feed.over} if isinstance(feed.over, str) else {}),
        "failures": failures.count,
        "error": failures.error,
        **of_pause(record.orders.get(PAUSED)),
        **({"ran": format_instant(max(runs) // 1000 * 1000)} if (runs := inherited_metadata(record).values()) else {}),
        **of_runs(record),
        **({"retired": True} if is_retired(record) else {}),
        "lease_left": round(left, 3),
        "renewed": round(silent, 3),
        "written": record.at_ms / 1000,
        "ttl": record.ttl,
        **({"ends": record.at_ms / 1000 + slot.ends} if slot else {}),
    }


def weight(row: Mapping[str, Any]) -> int:
    """Return how much a row matters if there are many.

    2: something may be wrong. 1: the group is in use, or somebody may look for it. 0: the lease is free and not in use,
    as that of an old lock. This stays so until its record changes or a member is heard.
    """
    if row["state"] in ("led", "unknown"):
        return 1
    if "renewed" not in row:  # it is divided into shards, or cannot be read
        return 2
    feed = row.get("feed", {"items": 0, "done": 0})
    if row["slot"] is not None or "tick" in row or feed["items"] != feed["done"]:  # there is work, so it is no lock
        missed = min(row["renewed"], row["written"] + row["renewed"] - next_tick(row))
        return 2 if row["members"] or missed < DAY else int(missed < WEEK)
    # A lease that was handed over stays in the list for as long as it was held: that of a service for days, but a lock
    # around a payment for a moment, since thousands of these may be used in an hour. If its holder fell silent, it
    # stays for a day at least.
    held = row["written"] - row["fence"] / 1000 if row["fence"] else 0.0  # a fence is about the time of the election
    missed = min(WEEK, max(held, 0.0 if row["state"] == "open" else DAY))
    return int(bool(row["members"]) or row["paused"] or row["renewed"] < missed)


# How a record begins and ends if its metadata are empty, as those of a lock are.
_LOCK = re.compile(rb'\{"v":1,"fence":(\d{1,16}),.*,"at_ms":(\d{1,16}),"asked":(?:false|true),"note":\{\}\}', re.S)


def is_old_lock(data: bytes, now: float) -> bool:
    """Return whether a record is certainly that of a lock whose row has the `weight` 0 if no member is heard.

    To decode thousands of records takes longer than to read them.
    """
    found = _LOCK.fullmatch(data)
    if found is None or b'"orders":' in data:
        return False
    fence, at = (int(number) / 1000 for number in found.groups())
    return now - at >= min(WEEK, max(DAY, at - fence))


def state_of(record: Record, left: float) -> str:
    """Return the state of a group in one word; `left`: the seconds that remain of its lease."""
    if record.foreign:
        return "restored"
    return "led" if left else "silent" if record.state is State.HELD else record.state.value


def silence(record: Record, now: float) -> float:
    """Return for how many seconds its leader has written nothing, by the wall clocks of both machines."""
    return max(0.0, now - record.at_ms / 1000)


def lease_left(record: Record, now: float) -> float:
    """Return the seconds that remain of the lease, by the wall clocks of both machines; 0.0 if nobody leads."""
    return max(0.0, record.ttl - silence(record, now)) if record.state is State.HELD else 0.0


def of_pause(order: object) -> dict[str, Any]:
    """Return what a row says of a pause. Released versions have written down that there is one, and not since when."""
    known = type(order) is int and 0 < order < YEAR_9999_MS // 1000
    since = {"paused_since": format_instant(order * 1000)} if known and isinstance(order, int) else {}
    return {"paused": bool(order), **since}


def of_tick(tick: ticks.Tick, following: object) -> dict[str, Any]:
    """Return what a row says of a schedule: its last tick, and the next one as its leader saw it."""
    usable = type(following) is int and 0 <= following < YEAR_9999_MS
    return {
        "tick": None if tick.work == ticks.NONE else format_instant(tick.at),
        "next": format_instant(following) if usable and isinstance(following, int) else None,
        **({"due": tick.due / 1000} if tick.due else {}),
    }
