"""The groups, as the store and the network know them: a plain dictionary for each."""

import contextlib
import difflib
import math
import time
from collections.abc import Callable, Mapping, Set
from typing import Any

from election import BadPolicy, Register, StoreUnavailable
from election.clock import SystemClock
from election.errors import BadRecord
from election.record import check_name
from politics.ops.overview.row import ANSWER, describe, is_old_lock, weight
from politics.ops.overview.snapshot import Snapshot
from politics.peers.peer import Peer, distinct_stores
from politics.sharding import ownership
from politics.sharing.feeds.failure_store import is_failure_record

ASKED_AGAIN = 30.0
"""Seconds after which a leader that did not answer is asked again. A firewall may be in the way, and then each question
costs `ANSWER` seconds."""
KEPT = 3600.0
"""Seconds for which a known group is still looked for, if nobody announces it and the store does not list it."""
FEW = 100
"""If no group is named and there are at most so many, all are shown. So you find a lock that you have just used. But
each lock leaves a record, and thousands of these would hide who leads. So if there are more groups, the free leases
that nobody uses are only counted."""
OLD = "Name one to see it, or remove the old ones: politics forget --unused-for 30d"
"""What to do about them."""
MOST = 1000
"""If no group is named, at most so many are shown. Of groups that the store does not list, at most so many are looked
for, since strangers may announce any number."""
REST = 2.0
"""After the store has listed many names, we wait this many times as long as that took before we ask for them again.
Meanwhile we still look at the groups that are shown. So a page shows at once that a leader is gone, and a new lock a
bit later."""

clock = SystemClock()


class Rows:
    """The groups, as the store and the network know them.

    `politics status --json` prints these rows, without the keys in `TIMES`.

    Args:
        register: the store.
        where: the store's address, as it may be shown.
        groups: the groups to show; empty: all that are known.
        heard: returns the members that were heard on the network.
        few: if `groups` is empty and more than this are known, free leases that nobody uses are left out.
    """

    def __init__(
        self, register: Register, where: str, groups: list[str], heard: Callable[[], list[Peer]], few: float = FEW
    ) -> None:
        self._register, self._where, self._groups, self._heard = register, where, [*map(check_name, groups)], heard
        self._few = few
        self.trouble, self.status = "", 0
        self.now = 0.0
        """The wall clock in seconds, to which the times in the last rows refer."""
        self.unheard = ""
        """What may be missing in the last rows because the store cannot list its groups; empty if it can."""
        self._known: dict[str, float] = {}  # groups that have had a record, and when it was last there
        self._free: set[str] = set()  # the free leases among the last rows that nobody uses
        self._seen = Snapshot(register)  # what this look has read
        self._unused: dict[str, Any] = {}  # unused leases, which are left out, and the version of each record
        self._listed: set[str] = set()  # the groups that the store has listed last, without the unused ones
        self._list_at = 0.0  # when to list them again, on the system's clock
        self._count = 0  # how many groups this look has found, without the unused ones
        self._written: dict[
            str, tuple[float, float]
        ] = {}  # when each leader has written last, on its clock and on ours
        self._deaf: dict[str, float] = {}  # groups whose leader did not answer who has which bucket, and when that was

    @property
    def answered(self) -> float:
        """When the store has last answered, on the system's clock. A look at thousands of records takes a while."""
        return self._seen.answered

    @property
    def hint(self) -> str:
        """What may be missing in the last rows, and what to do; empty if nothing is."""
        if self._unused:
            return f"{len(self._unused):,} free leases that nobody uses are not shown. {OLD}"
        return self.unheard

    def look(self) -> list[dict[str, Any]]:
        """Return a row for each group that was named. If none was, return one for each known group that matters."""
        self.trouble, self.status, self.unheard = "", 0, ""
        # To read thousands of records takes a while, in which a lease may run out that is renewed all the time. So the
        # rows tell of the moment before.
        self.now, self._seen = time.time(), Snapshot(self._register)
        members: dict[str, list[Peer]] = {}
        for peer in self._heard():
            members.setdefault(peer.group, []).append(peer)
        groups = self._groups or self._choose(members.keys())
        self._seen.fetch(groups)
        rows = [self._row(group, members.get(group, [])) for group in groups]
        if not self._groups:
            rows = self._sift(self._without_removed(rows))
        self._remember(rows)
        if self.status and not rows:
            rows = [{"group": None, **self._unreachable(), "split": False, "members": [], "elsewhere": False}]
        return rows

    def with_suggestion(self, row: dict[str, Any]) -> dict[str, Any]:
        """Add the key `similar` to the row of an unknown group whose name resembles a known one."""
        if not self._groups or row["state"] != "unknown" or row["members"]:
            return row
        names = {peer.group for peer in self._heard()}
        with contextlib.suppress(StoreUnavailable):
            names.update(name for name in self._register.names() or () if not is_failure_record(name))
        similar = difflib.get_close_matches(row["group"], names - {row["group"]}, n=1)
        return {**row, "similar": similar[0]} if similar else row

    def _choose(self, heard: Set[str]) -> list[str]:
        """Return the groups to look at, in alphabetical order: all but the leases that are known to be unused."""
        listed = self._list(heard) - self._unused.keys()
        others = (heard | self._known.keys()) - listed - self._unused.keys()
        if len(listed) + len(others) + len(self._unused) <= self._few:
            listed |= self._unused.keys()
            self._unused = {}
        self._count = len(listed) + len(others)
        return sorted([*listed, *sorted(others, key=lambda group: (-self._known.get(group, 0.0), group))[:MOST]])

    def _without_removed(self, rows: list[dict[str, Any]]) -> list[dict[str, Any]]:
        """Leave out the old locks that `politics forget` has removed, and the groups that it has retired."""
        gone = {row["group"] for row in rows if row["state"] == "unknown" and not row["members"]} & self._free
        gone |= {row["group"] for row in rows if row.get("retired") and not row["members"]}
        self._known = {group: seen for group, seen in self._known.items() if group not in gone}
        self._count -= len(gone)
        return [row for row in rows if row["group"] not in gone]

    def _sift(self, rows: list[dict[str, Any]]) -> list[dict[str, Any]]:
        """Leave out the unused leases if there are many groups, and those that matter least if `MOST` others remain."""
        if self._count + len(self._unused) > self._few:
            unused = {row["group"] for row in rows if row["group"] in self._listed and not weight(row)}
            self._unused |= {name: cell.version for name in unused if (cell := self._seen.cells[name])}
            self._count -= len(unused)
            rows = sorted((row for row in rows if row["group"] not in unused), key=_rank)[:MOST]
            rows.sort(key=lambda row: row["group"])
        if self._count > len(rows) and not self.trouble:
            self.trouble = f"{self._count} groups are known, and {len(rows)} are shown: name those that you want to see"
        return rows

    def _remember(self, rows: list[dict[str, Any]]) -> None:
        """Remember the groups that have a record, since some stores list none, and dead members are not heard."""
        silent = {row["group"] for row in rows if row["state"] == "unreachable"}
        self._free = {row["group"] for row in rows if not weight(row)} | (self._free & silent)
        for row in rows:
            if row["state"] != "unknown" and (row["state"] != "unreachable" or row["group"] in self._known):
                self._known[row["group"]] = self.now
        self._known = {group: seen for group, seen in self._known.items() if self.now - seen < KEPT}
        shown = {row["group"] for row in rows}
        self._written = {group: times for group, times in self._written.items() if group in shown}

    def _list(self, heard: Set[str]) -> set[str]:
        """Return the groups that the store lists. Those whose record has changed do not count as unused any more."""
        begun = clock.now()
        if begun < self._list_at:
            return self._listed
        self._listed = set()
        try:
            names = self._register.names()
            if names is not None:
                names = {name for name in names if not is_failure_record(name)}
                known = [name for name in self._unused if name in names and name not in heard]
                versions = zip(known, self._register.versions(known), strict=True)
                self._unused = {name: version for name, version in versions if version == self._unused[name]}
                others = names - self._unused.keys()
                self._seen.fetch(others)
                if self._seen.trouble:
                    raise StoreUnavailable(self._seen.trouble)
                others = {name for name in others if self._seen.cells[name]}
                if len(names) > self._few:  # otherwise none is left out
                    cells = self._seen.cells.items()
                    old = {name: cell.version for name, cell in cells if cell and is_old_lock(cell.data, self.now)}
                    self._unused |= {name: version for name, version in old.items() if name not in heard}
                self._listed = ownership.groups_of(self._seen.look, others - self._unused.keys())
                if len(names) > self._few:
                    self._list_at = clock.now() + REST * (clock.now() - begun)
                return self._listed
            if heard:
                self.unheard = "Groups of which no member was heard are not shown: name them to see them."
            else:
                self.trouble = f"{self._where} cannot list its groups, and no member is heard: name the groups"
                self._register.remembers(0.0)  # to learn whether it answers at all
        except StoreUnavailable as exc:
            self._fail(str(exc), bool(heard))
        return set()

    def _row(self, group: str, members: list[Peer]) -> dict[str, Any]:
        told: dict[str, Any] = {
            "split": len(distinct_stores(members)) > 1,
            "members": [
                {"host": peer.host, "pid": peer.pid, "leads": peer.leads, "fence": peer.fence, "store": peer.store}
                | {"store_url": peer.store_url}
                for peer in members
            ],
        }
        try:
            row, here = self._describe(group), False
            identity = self._seen.identity(group) if members else ""
            record = self._seen.look(group) if row["state"] in ("led", "silent", "open") else None
            for peer, each in zip(members, told["members"], strict=True):
                if record and row["leader"] and peer.id == record.holder:
                    each |= {"leads": True, "fence": record.fence}  # members do not announce it in the store
                    here = True  # whatever it announces: after a restart the store has another identity
                elif record and peer.store == identity and (peer.fence or 0) <= record.fence:
                    each |= {"leads": False, "fence": None}  # it did when we heard of it, and has handed over since
            return {
                **row,
                **told,
                "elsewhere": not here and bool(distinct_stores(members)) and identity not in distinct_stores(members),
            }
        except StoreUnavailable as exc:
            self._fail(str(exc), bool(members))
            return {"group": group, **self._unreachable(), **told, "elsewhere": False}

    def _now(self, group: str) -> float:
        """Return the wall clock of the machine that leads. We know it once we have seen how that renews its lease."""
        with contextlib.suppress(BadRecord, BadPolicy):
            if record := self._seen.look(group):
                written = record.at_ms / 1000
                before, since = self._written.get(group, (written, written))
                self._written[group] = written, since if before == written else self.now
                return written + self.now - self._written[group][1]
        return self.now

    def _describe(self, group: str) -> dict[str, Any]:
        asks = self.now - self._deaf.get(group, -math.inf) >= ASKED_AGAIN
        row = describe(self._seen.look, group, self._where, self._now(group), ANSWER if asks else 0.0)
        assigned = row.get("buckets") or row.get("feed")
        if asks and assigned and assigned["items"] is None and not assigned["hands"]:
            self._deaf[group] = self.now
        return row

    def _fail(self, trouble: str, heard: bool) -> None:
        """Remember what failed. If peers were heard, the command has something to show, and does not fail."""
        self.trouble, self.status = trouble, int(not heard)

    def _unreachable(self) -> dict[str, Any]:
        return {"state": "unreachable", "leader": None, "store": self._where, "trouble": self.trouble}


def _rank(row: Mapping[str, Any]) -> tuple[int, float]:
    return -weight(row), row.get("renewed", math.inf)
