"""What looks at the groups have shown: their leaders of the last hour, the times without one, and what is wrong. Pure.

The live page looks for as long as it runs, and `politics status` once or a few times. All times are seconds since 1970
on the clock of whoever looks. A record says when it was written, and a fence begins as
the time of the election in milliseconds. So one look a second is enough to show a gap to the millisecond. But these are
clocks of other machines. So a change is always placed between the two looks that show it, whatever the record says.
"""

import math
from collections import deque
from collections.abc import Collection, Iterator, Sequence
from dataclasses import dataclass
from datetime import datetime
from typing import Any

from politics.ops.overview.incidents import BRIEF, HOUR, Trouble, Troubles
from politics.ops.overview.summaries import next_tick, remarks, work_of
from politics.worker.slots import FAILURES_BEFORE_YIELDING

MOST = 100
"""How many leaderships are kept for one group."""
RETIRED = 24 * HOUR
"""Seconds without a leader after which a group is not in use, if no member is heard."""
FAR = 1e11
"""Browsers cannot show times from here on, in seconds since 1970. No real slot ends there."""
SETTLED = 15.0
"""Seconds that members may take to elect a first leader, and to announce which store they use after it restarted."""
LATE = 60.0
"""Seconds after which it counts that work is late, since wall clocks may differ by so much."""
HANGS = 3600.0
"""Seconds after which work that is late is taken for work that hangs."""
KINDS = {
    "store": BRIEF, "split": SETTLED, "leaderless": BRIEF, "unreadable": BRIEF, "shards": BRIEF, "late": LATE,
    "hanging": LATE, "failing": 0.0, "failed": 0.0, "overdue": LATE, "elsewhere": SETTLED, "newborn": SETTLED,
    "paused": 0.0,
}  # fmt: skip
"""The kinds of trouble, as for `Troubles`."""
SILENT, HANDED_OVER, RELEASED, UNSEEN = "fell silent", "handed over", "released", "ended unseen"
"""How a leadership ends. It is `RELEASED` if nobody has to follow, as with a lock, and `UNSEEN` if the dashboard could
not look for as long as a lease."""


@dataclass(slots=True)
class Leadership:
    """A time for which one process led, in one term or in several that followed each other at once.

    Args:
        leader: the host and the pid of the process.
        fence: the fence of the last term.
        since: when the process was elected.
        ttl: the length of the lease, in seconds.
        sign: the last sign of life.
        written: the last sign of life on the clock of the process.
        until: when the leadership ended; None while it lasts.
        end: how it ended: `SILENT`, `HANDED_OVER`, `RELEASED` or `UNSEEN`; empty while it lasts.
        over: whether the process has handed over, or another one has led since.
        terms: how many terms were seen.
    """

    leader: str
    fence: int
    since: float
    ttl: float
    sign: float
    written: float = -1.0
    until: float | None = None
    end: str = ""
    over: bool = False
    terms: int = 1

    def look(self, now: float) -> None:
        """Update `until` and `end`: the process leads for one lease after its last sign of life."""
        if not self.over:
            silent = now - self.sign >= self.ttl
            self.until, self.end = (self.sign, SILENT) if silent else (None, "")

    def told(self) -> dict[str, Any]:
        """Return the leadership as JSON for the page."""
        times = {"since": round(self.since, 3), "until": self.until and round(self.until, 3)}
        return {"leader": self.leader, "fence": self.fence, **times, "end": self.end, "terms": self.terms}


class GroupHistory:
    """The last hour of one group. `wanted`: it must have a leader, even if it looks like a lock or like given up."""

    def __init__(self, group: str, troubles: Troubles, *, wanted: bool = False) -> None:
        self.group, self._wanted = group, wanted
        self.led: deque[Leadership] = deque(maxlen=MOST)
        self._troubles = troubles
        self._row: dict[str, Any] = {}
        self._looked: float | None = None  # when the store last answered
        self._stale = False  # whether the store did not answer the last look
        self._cut = -math.inf  # when it last stopped answering
        self._ended: float | None = None  # when a leader handed over that we have never seen
        self._works = False  # whether workers use this lease; a lock without a holder is no trouble

    def see(self, row: dict[str, Any], now: float) -> None:
        """Update the history from what a look at `now` has found: a row of `Rows.look`."""
        if row["state"] == "unreachable" and not self._stale:
            self._cut = now
        self._stale = row["state"] == "unreachable"
        if self._stale:  # keep what we knew
            heard = {key: row[key] for key in ("members", "split", "elsewhere")}
            self._row = {**self._row, **heard} if self._looked else row
            return
        before, self._row = self._row, row
        self._works |= bool(row["members"]) or row.get("slot") is not None or "tick" in row or "shards" in row
        last = self.led[-1] if self.led else None
        if row["leader"]:
            if last is None or last.fence != row["fence"]:
                last = self._elect(last, before, now)
            if last.written != row["written"]:
                last.written, last.sign = row["written"], self._when(row["written"], now)
        elif row["state"] == "open":
            # Only if the record has changed since the last look: otherwise we would place its time too late.
            if (before.get("state"), before.get("written")) != ("open", row["written"]):
                self._ended = self._when(row["written"], now)
            if last and not last.over:
                last.until, last.end, last.over = self._ended, HANDED_OVER, True
                last.end = RELEASED if self.state(now) == "free" else HANDED_OVER
        if last:
            last.look(now)
        self._looked = now
        while len(self.led) > 1 and (self.led[0].until or now) < now - HOUR:
            self.led.popleft()
        self._troubles.see(self.group, dict(self._find(now)), now)

    def _free_since(self) -> float | None:
        """Return when the last leadership ended, even if it began and ended between two looks."""
        last = self.led[-1] if self.led else None
        if last is None or (self._row["state"] == "open" and self._row["fence"] > last.fence):
            return self._ended
        return last.until

    def _when(self, moment: float, now: float) -> float:
        """Return `moment`, which is on another machine's clock, but not before the last look and not after `now`."""
        return min(now, moment if self._looked is None else max(self._looked, moment))

    def _elect(self, last: Leadership | None, before: dict[str, Any], now: float) -> Leadership:
        """Return the leadership of a new leader, and conclude the `last` one. `before` is the row before this one."""
        row = self._row
        who = "{host}:{pid}".format_map(row["leader"])
        # The fence is later than the election if an earlier fence was ahead of the clocks.
        since = self._when(min(row["fence"] / 1000, row["written"]), now)
        if last and not last.over:
            self._end(last, since)
            if last.end == SILENT:
                during = ""
                if before.get("work") == "running":
                    during = " during a tick" if before.get("tick") else f" during slot {before['slot']}"
                self._troubles.drop(self.group, "leaderless")
                text = f"{self._silence(last, during)}. {who} {'leads again' if who == last.leader else 'took over'}."
                self._troubles.add(self.group, text, last.sign, since)
        if (
            last
            and last.leader == who
            and last.end in (HANDED_OVER, RELEASED)
            and since - (last.until or since) < BRIEF
        ):
            last.fence, last.sign, last.over, last.terms = row["fence"], since, False, last.terms + 1
            return last
        self.led.append(Leadership(who, row["fence"], since, row["ttl"], since))
        return self.led[-1]

    def _silence(self, last: Leadership, during: str = "") -> str:
        """Return in words why a leader has not renewed. If the store did not answer us either, that is the reason."""
        if 0 <= self._cut - last.sign < last.ttl:
            return f"{last.leader} could not renew{during}, since the store did not answer"
        return f"{last.leader} fell silent{during}"

    def _end(self, last: Leadership, since: float) -> None:
        """Conclude how a leadership ended, after which another process was elected at `since`.

        A living leader renews its lease after a third of its length. Another process can take the lease of a silent one
        only after the whole length. The limit is in the middle: if the last sign of life was less than 2/3 of a lease
        before the election, the leader has handed over. A sign of life may seem earlier or later than it was by the
        time between two looks. So we must look at least four times in a lease.
        """
        last.over = True
        if since - (self._looked or since) >= last.ttl:
            last.until, last.end = last.sign, UNSEEN
        elif since - last.sign >= 2 / 3 * last.ttl:
            last.until, last.end = last.sign, SILENT
        else:
            last.until, last.end = since, HANDED_OVER

    def _find(self, now: float) -> Iterator[tuple[str, tuple[float | None, str]]]:
        """Yield what is wrong with the group, as items of a `Found`."""
        row, state = self._row, self.state(now)
        standing = len(row["members"])
        if state == "not in use":  # a missing leader, a free shard or a failed tick is no trouble any more
            return
        who = f" {standing} stand by." if standing > 1 else " One stands by." if standing else " No member is heard."
        if state == "unreadable":
            yield "unreadable", (None, row["trouble"])
        elif state == "elsewhere":
            yield "elsewhere", (None, "Its members use another store than the one looked at.")
        elif state == "unknown":
            yield (
                "newborn",
                (None, "The store does not know it, and no member is heard. Are its name and the store right?"),
            )
        elif state == "new":
            yield "newborn", (None, f"No leader yet.{who}")
        elif state == "no leader":
            last = self.led[-1] if self.led else None
            why = "the last leader has handed over"
            if last and last.end == SILENT:
                why = self._silence(last)
            elif row["state"] in ("unknown", "vacant"):
                why = "the store has lost its record, as after a restart"
            yield "leaderless", (self._free_since(), f"No leader: {why}.{who}")
        if "shards" in row and row["shards"]["free"]:
            yield "shards", (None, f"Shards without an owner: {row['shards']['free']}.")
        if row["split"]:
            yield "split", (None, "Its members use different stores, and each store may have a leader of its own.")
        yield from wrong_with_work(row, now, led=state == "led")
        if row.get("paused"):
            since = datetime.fromisoformat(row["paused_since"]).timestamp() if "paused_since" in row else None
            yield "paused", (since, "Paused: what comes due is skipped.")

    def state(self, now: float) -> str:
        """Return the state of the group, in a word or two."""
        row, last = self._row, self.led[-1] if self.led else None
        if row["state"] == "sharded" and not row["shards"]["owners"] and not row["members"]:
            return "sharded" if self._wanted or now - row["written"] < RETIRED else "not in use"
        if row["state"] in ("sharded", "unreadable", "unreachable"):
            return str(row["state"])
        if last and last.until is None:
            return "led"
        if row["elsewhere"]:
            return "elsewhere"
        if not self._works and (row["state"] == "unknown" or not self._wanted):
            return "unknown" if row["state"] == "unknown" else "free"
        ended = self._free_since()
        if ended is None:
            return "new"
        if row["state"] == "open" and not row["members"]:
            ended = max(ended, next_tick(row))
            if now < ended or row["paused"]:
                return "free"
        if now - ended < BRIEF and not (last and last.end == SILENT):
            return "handing over"
        return "no leader" if self._wanted or row["members"] or now - ended < RETIRED else "not in use"

    def told(self, now: float) -> dict[str, Any]:
        """Return the group as JSON for the page."""
        row, state = self._row, self.state(now)
        last = self.led[-1] if self.led else None
        since = last.since if last and state == "led" else self._free_since()
        following = row.get("next") or (row["ends"] if row.get("ends", FAR) < FAR else None)
        interrupted = state == "no leader" and row.get("work") == "running"
        return {
            "state": state,
            "leader": last.leader if last and state == "led" else None,
            "since": since and round(since, 3),
            "seen": self._looked if self._stale else None,
            "slot": row.get("slot"),
            "ran": row.get("ran"),
            "tick": row.get("tick"),
            "work": "interrupted" if interrupted else work_of(row),
            "next": None if state == "no leader" else following,
            "scheduled": "tick" in row,
            "paused": bool(row.get("paused")),
            "shards": row["shards"]["count"] if "shards" in row else None,
            "owners": len(row["shards"]["owners"]) if "shards" in row else None,
            "lines": list(remarks(row, wide=False)),
            "led": [each.told() for each in self.led],
        }


def wrong_with_work(row: dict[str, Any], now: float, *, led: bool) -> Iterator[tuple[str, tuple[float | None, str]]]:
    """Yield what is wrong with the work of a group, as items of a `Found`. `led`: somebody leads, and should do it."""
    what, work, failures = "tick" if "tick" in row else "slot", row.get("work"), row.get("failures", 0)
    why = f": {row['error']}" if row.get("error") else "."
    if failures >= FAILURES_BEFORE_YIELDING:
        yield "failing", (None, f"The work has failed {failures} times in a row{why}")
    elif work == "failed" or (failures and work != "running"):
        yield "failed", (None, f"A {what} failed{why}")
    elif work == "running" and row.get("crashes", 0) > 1:  # a single crash is an ordinary failover
        yield "failed", (None, f"The process that runs this {what} has crashed {row['crashes']} times.")
    elif work == "interrupted":
        yield "failed", (None, f"A {what} was interrupted.")
    due = row.get("due" if what == "tick" else "ends", math.inf)
    if not led or due >= now:
        return
    if work == "running":
        kind = "hanging" if now - due >= HANGS else "overdue"
        yield kind, (due, f"The work still runs, although the next {what} is due: it may hang.")
    elif not row["paused"]:
        yield "late", (due, f"The next {what} is due, and its work has not begun.")


class History:
    """The last hour of all groups. Those in `wanted` must have a leader: see `GroupHistory`."""

    def __init__(self, wanted: Collection[str] = ()) -> None:
        self._wanted = frozenset(wanted)
        self._looked = -math.inf
        self._forget()

    def _forget(self) -> None:
        self.groups: dict[str, GroupHistory] = {}
        self._troubles = Troubles(KINDS, minor=("newborn", "paused"))
        self._answered: float | None = None  # when all servers of the store last answered

    @property
    def shortest(self) -> float:
        """The length of the shortest lease, in seconds. Look at least four times in it: see `GroupHistory._end`."""
        return min((group.led[-1].ttl for group in self.groups.values() if group.led), default=math.inf)

    def see(self, rows: Sequence[dict[str, Any]], now: float) -> None:
        """Update the history from what `Rows.look` has returned at `now`."""
        if now < self._looked - BRIEF:  # the clock was set back, and all that was seen would be in the future
            self._forget()
            self._looked = now
        now = self._looked = max(now, self._looked)
        silent = [row["trouble"] for row in rows if row["state"] == "unreachable"]
        self._troubles.see(
            "", {"store": (self._answered, f"No answer from the store: {silent[0]}")} if silent else {}, now
        )
        self._answered = self._answered if silent else now
        found = {row["group"]: row for row in rows if row["group"] is not None}
        for group, row in found.items():
            if group not in self.groups:
                self.groups[group] = GroupHistory(group, self._troubles, wanted=group in self._wanted)
            self.groups[group].see(row, now)
        for group in self.groups.keys() - found.keys():
            del self.groups[group]
            self._troubles.see(group, {}, now)

    def wrong(self, now: float) -> list[Trouble]:
        """Return what is wrong, the most important first."""
        return self._troubles.wrong(now)

    def told(self, now: float) -> dict[str, Any]:
        """Return the parts of the page that are about groups, as JSON."""
        groups = {f"group {group}": self.groups[group].told(now) for group in self.groups}
        return {"groups": sorted(self.groups), **self._troubles.told(now), **groups}
