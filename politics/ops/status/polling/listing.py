"""Lists the groups in a store that may also hold many thousands of old locks."""

from collections.abc import Iterable, Iterator, Set
from dataclasses import dataclass, field
from typing import Any

from election import Register, StoreUnavailable
from election.clock import SystemClock
from election.record import Record, State
from election.register import Cell
from election.stores.pages import name_pages
from politics.health.divided_work import read_or_none
from politics.ops.status.add_ons import SHARD_MARK, first_shards, is_failure_record, is_sharded
from politics.ops.status.polling.snapshot import BATCH_SIZE, PollCache
from politics.ops.status.row import is_old_lock

BACKOFF_FACTOR = 10.0
"""A large store is left alone for this many times as long as its listing takes. Visible and discovered groups are still
polled meanwhile, so a lost leader shows up immediately and a new lock later."""
READING_WEIGHT = 0.2
"""The part of the time spent on records that counts for the backoff. Unlike a search for names, it is mostly our own
work, and not the store's."""
MAX_HIDDEN_VERSIONS = 20_000
"""The first listing only counts further old locks, because most commands never list again."""

clock = SystemClock()


@dataclass(slots=True)
class _Scan:
    """One pass over the store's names, which may span several polls.

    Attributes:
        unseen: the hidden leases that no page has named yet. Those that remain at the end were removed.
        unread: the names that wait for a full batch. Beside a cache's keys, a page has only a few.
        groups: the groups found so far, without old locks.
        seconds: the time spent on the scan, without the pauses between polls.
        reading_seconds: the part of it that was spent on records and versions.
    """

    pages: Iterator[list[str]]
    started: float
    unseen: set[str]
    unread: set[str] = field(default_factory=set)
    groups: set[str] = field(default_factory=set)
    page_count: int = 0
    name_count: int = 0
    seconds: float = 0.0
    reading_seconds: float = 0.0


class Listing:
    """A cached list of the store's groups. An unused lease is hidden until its record changes or it has a member.

    Args:
        register: The store.
        few: Up to this many names, old locks are not hidden, and a list of one page is not cached.
    """

    def __init__(self, register: Register, few: float) -> None:
        self._register = register
        self._few = few
        self._groups: set[str] = set()
        self._hidden_versions: dict[str, Any] = {}  # the version of each hidden lease's cell when it was hidden
        self._expires_at = 0.0  # until then, `refresh` keeps the last listing
        self._scan: _Scan | None = None  # the unfinished one
        self._has_listed = False  # whether a scan has ever finished
        self._is_complete = False  # whether the last scan to end has finished, rather than failed
        self._counted = 0  # the old locks whose names and versions were not kept
        self.is_current = False
        """Whether the last `refresh` has listed the whole store."""

    @property
    def visible(self) -> set[str]:
        """The listed groups that are not hidden."""
        return {group for group in self._groups if group not in self._hidden_versions}

    @property
    def hidden(self) -> Set[str]:
        """The names of the hidden leases, apart from those that were only counted."""
        return self._hidden_versions.keys()

    @property
    def hidden_count(self) -> int:
        """How many leases are hidden."""
        return len(self._hidden_versions) + self._counted

    @property
    def progress(self) -> int | None:
        """How many names an unfinished scan has found. None if there is none, or an earlier list stands in for it."""
        if self._scan is None or self._is_complete:
            return None
        return self._scan.name_count

    def add(self, groups: Set[str]) -> None:
        """Add groups whose records were found without listing them."""
        self._groups |= groups

    def discard(self, groups: Set[str]) -> None:
        """Drop groups whose records were removed since they were listed."""
        self._groups -= groups
        if self._scan:
            self._scan.groups -= groups

    def hide(self, names: Iterable[str], snapshot: PollCache) -> None:
        """Hide leases that this poll has found to be unused."""
        for name in names:
            if cell := snapshot.cells[name]:
                self._hidden_versions[name] = cell.version

    def show_all(self) -> None:
        """Make the hidden leases visible again."""
        self._groups.update(self._hidden_versions)
        self._hidden_versions = {}

    def refresh(self, snapshot: PollCache, discovered: Set[str], seconds: float) -> bool:
        """List the store again if that is due. Return False if it cannot list its names.

        The scan of a large store stops after about `seconds`, and the next call continues it.

        Raises:
            StoreUnavailable: The store is unreachable. No group is visible then.
        """
        for name in discovered:
            self._hidden_versions.pop(name, None)
        self.is_current = False
        started = clock.now()
        if started < self._expires_at:
            return True
        is_new_scan = self._scan is None
        try:
            scan = self._scan = self._scan or self._start_scan(started)
            if scan is None:
                self._groups = set()
                return False
            is_finished = self._advance(scan, snapshot, discovered, started + seconds)
        except BaseException:
            self._scan = None
            self._groups = set()
            self._is_complete = False
            raise
        scan.seconds += clock.now() - started
        if is_finished:
            self._finish(scan)
            self.is_current = is_new_scan
        else:
            self._groups |= scan.groups
        return True

    def _start_scan(self, started: float) -> _Scan | None:
        pages = name_pages(self._register)
        if pages is None:
            return None
        if not self._has_listed:
            self._counted = 0  # a failed scan may have counted some
        return _Scan(pages, started, unseen=set(self._hidden_versions))

    def _advance(self, scan: _Scan, snapshot: PollCache, discovered: Set[str], until: float) -> bool:
        """Read further pages, and return whether the last one was reached."""
        for page in scan.pages:
            names = {name for name in page if not is_failure_record(name)}
            scan.page_count += 1
            scan.name_count += len(names)
            scan.unread |= names
            scan.unseen -= names
            if len(scan.unread) >= BATCH_SIZE:
                self._read_batch(scan, snapshot, discovered)
            if self._is_large(scan) and clock.now() >= until:
                return False
        self._read_batch(scan, snapshot, discovered)
        return True

    def _read_batch(self, scan: _Scan, snapshot: PollCache, discovered: Set[str]) -> None:
        """Compare the versions of the hidden leases among `scan.unread`. Read the others, and hide the old locks."""
        started = clock.now()
        self._show_changed([name for name in scan.unread if name in self._hidden_versions])
        cells = _read_existing(snapshot, scan.unread.difference(self._hidden_versions))
        scan.unread = set()
        hides_old_locks = scan.name_count > self._few
        leases = []
        for name, cell in cells.items():
            if hides_old_locks and name not in discovered and is_old_lock(cell.data, snapshot.now):
                self._hide_old_lock(name, cell)
                del snapshot.cells[name]
            else:
                leases.append(name)
        scan.groups |= groups_of(snapshot, leases)
        scan.reading_seconds += clock.now() - started

    def _show_changed(self, hidden: list[str]) -> None:
        """Stop hiding each of these leases if its record has changed."""
        for name, version in zip(hidden, self._register.versions(hidden), strict=True):
            if version != self._hidden_versions[name]:
                del self._hidden_versions[name]

    def _hide_old_lock(self, name: str, cell: Cell) -> None:
        if self._has_listed:
            self._hidden_versions[name] = cell.version
            self._counted = max(0, self._counted - 1)  # the first listing has probably counted it
        elif len(self._hidden_versions) < MAX_HIDDEN_VERSIONS:
            self._hidden_versions[name] = cell.version
        else:
            self._counted += 1

    def _finish(self, scan: _Scan) -> None:
        for name in scan.unseen:
            self._hidden_versions.pop(name, None)
        if self._has_listed:
            self._counted = 0
        self._groups = scan.groups
        self._scan = None
        self._has_listed = True
        self._is_complete = True
        if self._is_large(scan):
            search_seconds = scan.seconds - scan.reading_seconds
            rest_seconds = BACKOFF_FACTOR * (search_seconds + READING_WEIGHT * scan.reading_seconds)
            self._expires_at = scan.started + scan.seconds + rest_seconds

    def _is_large(self, scan: _Scan) -> bool:
        """A store with few names still takes many pages if it is shared with a cache."""
        return scan.name_count > self._few or scan.page_count > 1


def groups_of(snapshot: PollCache, names: Iterable[str]) -> set[str]:
    """Return the groups that own these leases, collapsing the leases of shards into their group.

    Raises:
        StoreUnavailable: the store is unreachable.
    """
    found = set[str]()
    possible_shards = dict[str, list[str]]()  # by group
    for name in names:
        group, _, shard = name.rpartition("/")
        if group and shard.isdecimal():
            possible_shards.setdefault(group, []).append(name)
        else:
            found.add(name)
    snapshot.fetch(name for group in possible_shards for name in first_shards(group))
    for group, leases in possible_shards.items():
        if is_sharded(snapshot.look, group):
            found.add(group)
            continue
        for name in leases:
            record = read_or_none(snapshot.look, name)
            if record and SHARD_MARK in record.note:  # it was elected before the first shards
                found.add(group)
            elif not (record and _is_blank(record)):
                found.add(name)
    return found


def _is_blank(record: Record) -> bool:
    """Return whether a record awaits its first election in a new or restarted store, and so may be a shard's."""
    return record.state is State.VACANT and not record.note and not record.foreign


def _read_existing(snapshot: PollCache, names: Set[str]) -> dict[str, Cell]:
    """Return the cell of each name that has one. A store may list names that it has evicted."""
    snapshot.fetch(names)
    if snapshot.error:
        raise StoreUnavailable(snapshot.error)
    existing = {}
    for name in names:
        cell = snapshot.cells[name]
        if cell:
            existing[name] = cell
    return existing
