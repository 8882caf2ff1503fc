"""Selects the groups to read and to show when the user has named none."""

import math
from collections.abc import Callable, Set
from dataclasses import dataclass

from election import Register, StoreUnavailable
from politics.health.verdict import Severity, worst_level
from politics.ops.status.polling.listing import Listing
from politics.ops.status.polling.snapshot import PollCache
from politics.ops.status.row import Row, importance

REMEMBER_GROUP_SECONDS = 3600.0
"""How long a known group is still polled after it is no longer announced or listed."""
SHOW_ALL_LIMIT = 100
"""Up to this many groups, all are shown. Beyond it, unused leases are only counted: every lock leaves a record, and
thousands of them would bury the active groups."""
MAX_ROWS = 1000
"""The row limit of a screen. The jobs of `Scheduler.each` do not count: they have a limit of their own, and are folded.
It also limits reads of unlisted groups, since anyone can announce names."""


@dataclass(frozen=True, slots=True)
class GroupChoice:
    """The groups that one poll should read.

    Attributes:
        excess: how many unlisted groups did not fit into `MAX_ROWS`.
        can_list: whether this kind of store can list its groups.
        store_error: why the listing failed, if it did.
        listing_failed: whether it failed, and not because this user may never list the store.
    """

    groups: list[str]
    excess: int
    can_list: bool
    store_error: str
    listing_failed: bool


class AllGroups:
    """The groups that the store lists, that have a discovered member, or that were seen recently.

    Each poll calls `choose`, reads those groups, and passes their rows to `trim`, which remembers them for the next.

    Args:
        register: The store.
        few: If more groups than this are known, unused leases are hidden. `trim` hides them once their rows show that
            they are unused, and `choose` shows them again once there are few enough groups.
        lists: If False, the store is never listed.
        keeps_all: If True, `trim` does not apply `MAX_ROWS`. A check must judge every row that was read.
    """

    def __init__(self, register: Register, few: float, *, lists: bool, keeps_all: bool) -> None:
        self._register = register
        self._few = few
        self._lists = lists
        self._keeps_all = keeps_all
        self._listing = Listing(register, few)
        self._seen_at: dict[str, float] = {}
        """When each group last had a record. During an outage, a known group is assumed to still have one."""
        self._unused: set[str] = set()
        """The leases that nobody would have missed when they were last read. `_remember` sets it for the next poll.

        If that poll finds one of them without a record, it was forgotten or lost. Nobody needs it, so it has no row.
        """

    @property
    def hidden_count(self) -> int:
        """How many unused leases are hidden."""
        return self._listing.hidden_count

    @property
    def progress(self) -> int | None:
        """See `Listing.progress`."""
        return self._listing.progress

    def choose(
        self, snapshot: PollCache, discovered: Set[str], read_live_jobs: Callable[[], set[str]], listing_seconds: float
    ) -> GroupChoice:
        """Return the groups to read: everything except leases that are known to be unused.

        `read_live_jobs` returns the jobs of the discovered schedulers. It is called if the listing may lack them.
        """
        can_list = True
        store_error = ""
        listing_failed = False
        try:
            if self._lists:
                can_list = self._listing.refresh(snapshot, discovered, listing_seconds)
            if not can_list and not discovered:
                # There may be nothing to read, so ping the store to notice an outage. The result does not matter.
                self._register.version("ping")
        except StoreUnavailable as exc:
            store_error = str(exc)
            listing_failed = not exc.permanent
        if can_list and not self._listing.is_current:
            self._listing.add(read_live_jobs())
        not_visible = {*discovered, *self._seen_at} - self._listing.visible
        unlisted = {group for group in not_visible if group not in self._listing.hidden}
        known_count = len(self._listing.visible) + len(unlisted) + self.hidden_count
        if known_count <= self._few:
            self._listing.show_all()
        already_read = {group for group in unlisted if snapshot.cells.get(group)}  # the jobs in a scheduler's list
        latest_first = sorted(unlisted - already_read, key=lambda group: (-self._seen_at.get(group, 0.0), group))
        groups = sorted([*self._listing.visible, *already_read, *latest_first[:MAX_ROWS]])
        return GroupChoice(groups, len(latest_first[MAX_ROWS:]), can_list, store_error, listing_failed)

    def trim(self, rows: list[Row], snapshot: PollCache) -> tuple[list[Row], int]:
        """Return the rows worth showing, sorted by name, and how many more did not fit into `MAX_ROWS`."""
        rows = self._without_removed(rows)
        excess = 0
        if len(rows) + self.hidden_count > self._few:
            unused = {row.group for row in rows if not importance(row) and not row.problems} & self._listing.visible
            self._listing.hide(unused, snapshot)
            rows = [row for row in rows if row.group not in unused]
            if not self._keeps_all:
                ranked = sorted((row for row in rows if not row.each), key=_rank)
                rows = [*ranked[:MAX_ROWS], *(row for row in rows if row.each)]
                excess = len(ranked[MAX_ROWS:])
        self._remember(rows, snapshot.now)
        return sorted(rows, key=lambda row: row.group), excess

    def forget(self, groups: Set[str]) -> None:
        """Stop reading these groups, unless they are listed or discovered again."""
        self._listing.discard(groups)
        self._seen_at = {group: seen for group, seen in self._seen_at.items() if group not in groups}

    def _without_removed(self, rows: list[Row]) -> list[Row]:
        """Leave out what `politics forget` has removed or retired, and the leases that have turned out to be shards."""
        removed = {row.group for row in rows if row.is_unknown and not row.members} & self._unused
        retired = {row.group for row in rows if row.retired and not row.members}
        self._listing.discard(removed)
        gone = removed | retired | {shard.name for row in rows for shard in row.shards}
        self._seen_at = {group: seen for group, seen in self._seen_at.items() if group not in gone}
        return [row for row in rows if row.group not in gone]

    def _remember(self, rows: list[Row], now: float) -> None:
        """Remember groups that have a record: some stores cannot list them, and dead members announce nothing."""
        # An outage says nothing about a group: an unused one stays unused, and a known one stays known.
        unreachable = {row.group for row in rows if row.store_error}
        unused_before_outage = self._unused & unreachable
        self._unused = {row.group for row in rows if not row.would_be_missed} | unused_before_outage
        for row in rows:
            if row.is_entry and not row.problems:  # during an outage, thousands would crowd out the other groups
                continue
            is_found = not row.store_error and not row.is_unknown
            was_found_before_outage = row.store_error and row.group in self._seen_at
            if is_found or was_found_before_outage:
                self._seen_at[row.group] = now
        self._seen_at = {group: seen for group, seen in self._seen_at.items() if now - seen < REMEMBER_GROUP_SECONDS}


def _rank(row: Row) -> tuple[int, int, float]:
    """Sort the rows with the worst problems first, then the most important, and then the most recently written."""
    level = worst_level(row.problems)
    if row.is_unknown:  # anyone can announce such groups, and must not be able to push out the real ones
        level = Severity.OK
    age = row.renewed if row.has_record else math.inf
    return -level, -importance(row), age
