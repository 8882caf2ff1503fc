"""Polls the store and the discovered peers, and builds one row per group."""

import contextlib
import difflib
import math
import socket
from collections.abc import Callable, Mapping, Sequence, Set
from dataclasses import replace
from typing import Any

from election import Register, StoreUnavailable
from election.clock import SystemClock, wall_ms
from election.record import Record, check_name
from election.runtime.process_tags import is_alive
from politics.health.status import JobKind, LeaseState, LeaseStatus, Process
from politics.ops.overview.reading import COORDINATOR_TIMEOUT_SECONDS, read_row
from politics.ops.overview.recent_runs import RecentRuns
from politics.ops.overview.restarts import restart_note, with_current_identity
from politics.ops.overview.row import Row, importance, is_old_lock
from politics.ops.overview.schedulers import with_processes
from politics.ops.overview.snapshot import PollCache
from politics.ops.overview.write_times import WriteTimes
from politics.peers.peer import Peer, SchedulerPeer, display_name, distinct_stores, union
from politics.peers.roster import RosterReader
from politics.sharding import ownership
from politics.sharing.feeds.failure_store import is_failure_record
from politics.worker.cron.scheduler_jobs import scheduler_jobs
from politics.worker.history.reader import read_history
from politics.worker.history.runs import DONE

COORDINATOR_RETRY_SECONDS = 30.0
"""How long to wait before querying an unreachable coordinator again. Behind a firewall, each query times out."""
REMEMBER_GROUP_SECONDS = 3600.0
"""How long a known group is still polled after it is no longer announced or listed."""
SHOW_ALL_LIMIT = 100
"""Up to this many groups, all are shown. Beyond it, unused leases are only counted: every lock leaves a record, and
thousands of them would bury the active groups."""
UNUSED_LEASES_HINT = "Name one to see it, or remove the old ones: politics forget --unused-for 30d"
MAX_ROWS = 1000
"""The row limit when no group is named. It also limits reads of unlisted groups, since anyone can announce names."""
LISTING_BACKOFF_FACTOR = 2.0
"""After listing a large store, wait this many times as long as the listing took before listing it again. Visible groups
are still polled meanwhile, so a lost leader shows up immediately and a new lock slightly later."""
LIST_JOBS_SECONDS = 10.0
"""How often to look for new jobs of a named scheduler."""

clock = SystemClock()


def no_discovery() -> list[Peer]:
    """Stand in for discovery where it is impossible. A group without members then proves nothing."""
    return []


class GroupPoller:
    """Builds one row per group from the store and the discovered peers.

    Args:
        register: The store.
        where: The store's address, safe to display.
        groups: The groups and schedulers to show; empty for all known groups.
        discovered: Returns the discovered peers, or is `no_discovery`.
        few: If `groups` is empty and more groups than this are known, unused leases are omitted.
        strict: A named lock or feed needs a leader too, like any other named group.
        asks_leaders: Query the leaders that distribute buckets or items for their progress.
    """

    def __init__(
        self,
        register: Register,
        where: str,
        groups: list[str],
        discovered: Callable[[], list[Peer]],
        few: float = SHOW_ALL_LIMIT,
        *,
        strict: bool = False,
        asks_leaders: bool = True,
    ) -> None:
        self._strict, self._asks_leaders = strict, asks_leaders
        self._register, self._where, self._discover, self._few = register, where, discovered, few
        self._groups = [*map(check_name, groups)]
        self.error, self.status = "", 0
        self.now = 0.0
        """The Unix time of the last poll."""
        self.listing_warning = ""
        """A warning that groups may be missing because the store cannot list them; empty if it can."""
        self.recent_runs = RecentRuns(register)
        """Adds run histories to the rows. Only screens need them."""
        self._known: dict[str, float] = {}  # when each group last had a record
        self._free: set[str] = set()  # unused leases among the last rows
        self._snapshot = PollCache(register)
        self._unused: dict[str, Any] = {}  # the record version of each omitted lease
        self._listed: set[str] = set()  # the last listing, without the omitted leases
        self._list_at = 0.0  # when to list again, on `clock`
        self._count = 0  # groups found by this poll, without the omitted leases
        self._write_times = WriteTimes()
        self._coordinator_failed_at: dict[str, float] = {}  # when each group's coordinator last failed to respond
        self._roster = RosterReader(register)
        self._jobs: dict[str, tuple[float, list[str]]] = {}  # when each named scheduler's jobs were listed, and those

    @property
    def responded_at(self) -> float:
        """When the store last responded, on `SystemClock`. This advances during a long poll."""
        return self._snapshot.responded_at

    @property
    def hint(self) -> str:
        """A note about groups that may be missing from the last rows; empty if there are none."""
        if self._unused:
            return f"{len(self._unused):,} unused leases are not shown. {UNUSED_LEASES_HINT}"
        return self.listing_warning

    def poll(self) -> list[Row]:
        """Return a row for each named group, or for every relevant group if none was named."""
        self.error, self.status, self.listing_warning = "", 0, ""
        # Take the time first. Reading thousands of records is slow, and healthy leases would otherwise look expired.
        self.now = wall_ms() / 1000
        self._snapshot = PollCache(self._register)
        members: dict[str, list[Peer]] = {}
        schedulers: dict[str, list[Peer]] = {}
        for peer in with_current_identity(self._discover(), self._register, self._snapshot):
            (schedulers if isinstance(peer, SchedulerPeer) else members).setdefault(display_name(peer), []).append(peer)
        groups = self._named() or self._choose(members.keys())
        self._snapshot.fetch(groups)
        rows = self._with_schedulers([self._row(group, members.get(group, [])) for group in groups], schedulers)
        rows = [_with_abandoned_job(row) for row in rows]
        if self._groups:
            rows = [replace(row, required=self._is_required(row)) for row in rows]
        else:
            rows = self._truncate(self._without_removed(rows))
        self._remember(rows)
        if self.status and not rows:
            rows = [self._unreachable("")]
        return rows

    def restart_note(self) -> str:
        """Return a note if the store has recently been restarted; otherwise an empty string."""
        return "" if self._snapshot.error else restart_note(self._register)

    def may_be_skew(self, rows: list[Row]) -> bool:
        """Return whether a process that seems dead may only have a different clock, which later polls would show."""
        has_silent_leader = any(row.lease.state is LeaseState.SILENT for row in rows)
        return has_silent_leader or (any(row.stopped for row in rows) and self._roster.has_silent)

    def with_suggestion(self, row: Row) -> Row:
        """Set `similar` in the row of an unknown group whose name resembles a known one."""
        if not self._groups or not row.is_unknown or row.members:
            return row
        names = {display_name(peer) for peer in self._discover()}
        with contextlib.suppress(StoreUnavailable):
            names.update(name for name in self._register.names() or () if not is_failure_record(name))
        similar = difflib.get_close_matches(row.group, names - {row.group}, n=1)
        return replace(row, similar=similar[0]) if similar else row

    def with_last_success(self, row: Row) -> Row:
        """Add the last success of a named lock, from its run history. Jobs have it in their record."""
        if self._groups and row.has_record and not row.lease.has_runs:
            with contextlib.suppress(StoreUnavailable):
                for run in read_history(self._register, row.group):
                    if run.outcome == DONE:
                        return replace(row, lock_succeeded=run.started.timestamp())
        return row

    def _is_required(self, row: Row) -> bool:
        """Return whether a group needs a leader because it was named, even if it looks unused."""
        if row.group not in self._groups:
            # Its scheduler was named. If that is alive, an idle job may have been removed from it.
            return row.stopped or row.lease.kind is JobKind.UNKNOWN
        may_be_free = row.lease.kind is JobKind.LOCK or (row.items is not None and row.items.is_feed)
        return self._strict or not may_be_free

    def _named(self) -> list[str]:
        """Return the named groups, with each scheduler replaced by its jobs."""
        self._snapshot.fetch(self._groups)
        unknown = [name for name in self._groups if name in self._snapshot.cells and not self._snapshot.cells[name]]
        with contextlib.suppress(StoreUnavailable):  # the rows report it
            for name in unknown:
                if name not in self._jobs or clock.now() - self._jobs[name][0] >= LIST_JOBS_SECONDS:
                    self._jobs[name] = clock.now(), scheduler_jobs(self._register, name)
        return [group for name in self._groups for group in self._jobs.get(name, (0.0, []))[1] or [name]]

    def _with_schedulers(self, rows: list[Row], discovered: Mapping[str, list[Peer]]) -> list[Row]:
        """Add each scheduler's processes to its jobs. A scheduler that uses another store gets a row of its own."""
        here = {name: peers for name, peers in discovered.items() if self._use_this_store(peers)}
        if any(row.scheduler for row in rows):
            try:
                for peer in with_current_identity(self._roster.read(), self._register, self._snapshot):
                    if isinstance(peer, SchedulerPeer):
                        name = display_name(peer)
                        here[name] = union([peer], here.get(name) or discovered.get(name, ()))
            except StoreUnavailable as exc:  # missing processes would prove nothing
                self._fail(str(exc), discovered=True)
                rows = [self._unreachable(row.group) if row.scheduler else row for row in rows]
        rows = with_processes(rows, here, sees_workers=self._discover is not no_discovery)
        if self._groups:
            return [self._as_scheduler(row, discovered.get(row.group, [])) for row in rows]
        others = sorted(discovered.keys() - here.keys() - {row.group for row in rows})[:MAX_ROWS]
        return sorted([*rows, *(self._row(name, discovered[name]) for name in others)], key=lambda row: row.group)

    def _as_scheduler(self, row: Row, processes: list[Peer]) -> Row:
        """Show the processes of a named scheduler whose jobs were not found."""
        has_nothing = (row.is_unknown or row.store_error) and not row.members
        return self._row(row.group, processes) if has_nothing and processes else row

    def _use_this_store(self, peers: list[Peer]) -> bool:
        """Return whether any of these peers announces the identity of our store."""
        try:
            return self._snapshot.identity(peers[0].group) in distinct_stores(peers)
        except StoreUnavailable:
            return False

    def _choose(self, discovered: Set[str]) -> list[str]:
        """Return the sorted groups to poll: everything except leases that are known to be unused."""
        listed = self._list(discovered) - self._unused.keys()
        others = (discovered | self._known.keys()) - listed - self._unused.keys()
        if len(listed) + len(others) + len(self._unused) <= self._few:
            listed |= self._unused.keys()
            self._unused = {}
        self._count = len(listed) + len(others)
        return sorted([*listed, *sorted(others, key=lambda group: (-self._known.get(group, 0.0), group))[:MAX_ROWS]])

    def _without_removed(self, rows: list[Row]) -> list[Row]:
        """Leave out the old locks that `politics forget` has removed, and the groups that it has retired."""
        gone = {row.group for row in rows if row.is_unknown and not row.members} & self._free
        gone |= {row.group for row in rows if row.lease.retired and not row.members}
        self._known = {group: seen for group, seen in self._known.items() if group not in gone}
        self._count -= len(gone)
        return [row for row in rows if row.group not in gone]

    def _truncate(self, rows: list[Row]) -> list[Row]:
        """Drop unused leases if there are many groups, then keep the `MAX_ROWS` most important rows."""
        if self._count + len(self._unused) > self._few:
            unused = {row.group for row in rows if row.group in self._listed and not importance(row)}
            self._unused |= {name: cell.version for name in unused if (cell := self._snapshot.cells[name])}
            self._count -= len(unused)
            rows = sorted((row for row in rows if row.group not in unused), key=_rank)[:MAX_ROWS]
            rows.sort(key=lambda row: row.group)
        if self._count > len(rows) and not self.error:
            self.error = f"{self._count} groups are known, but only {len(rows)} are shown. Name the groups you need"
        return rows

    def _remember(self, rows: list[Row]) -> None:
        """Remember groups that have a record: some stores cannot list them, and dead members announce nothing."""
        unreachable = {row.group for row in rows if row.store_error}
        self._free = {row.group for row in rows if not importance(row)} | (self._free & unreachable)
        for row in rows:
            if not row.is_unknown and (not row.store_error or row.group in self._known):
                self._known[row.group] = self.now
        self._known = {group: seen for group, seen in self._known.items() if self.now - seen < REMEMBER_GROUP_SECONDS}
        if not unreachable:
            self._write_times.keep({lease.name for row in rows for lease in (row.lease, *row.shards)})

    def _list(self, discovered: Set[str]) -> set[str]:
        """Return the groups that the store lists. A lease whose record has changed no longer counts as unused."""
        started = clock.now()
        if started < self._list_at:
            return self._listed
        self._listed = set()
        try:
            names = self._register.names()
            if names is not None:
                names = {name for name in names if not is_failure_record(name)}
                known = [name for name in self._unused if name in names and name not in discovered]
                versions = zip(known, self._register.versions(known), strict=True)
                self._unused = {name: version for name, version in versions if version == self._unused[name]}
                others = names - self._unused.keys()
                self._snapshot.fetch(others)
                if self._snapshot.error:
                    raise StoreUnavailable(self._snapshot.error)
                others = {name for name in others if self._snapshot.cells[name]}
                if len(names) > self._few:  # otherwise nothing is omitted
                    cells = self._snapshot.cells.items()
                    old = {name: cell.version for name, cell in cells if cell and is_old_lock(cell.data, self.now)}
                    self._unused |= {name: version for name, version in old.items() if name not in discovered}
                self._listed = ownership.groups_of(self._snapshot.look, others - self._unused.keys())
                if len(names) > self._few:
                    self._list_at = clock.now() + LISTING_BACKOFF_FACTOR * (clock.now() - started)
                return self._listed
            if discovered:
                self.listing_warning = "Groups without a discovered member are not shown. Name them to see them."
            else:
                self.error = f"{self._where} cannot list its groups, and no members were discovered. Name the groups"
                self._register.remembers(0.0)  # raises if the store is unreachable
        except StoreUnavailable as exc:
            self._fail(str(exc), bool(discovered))
        return set()

    def _row(self, group: str, members: list[Peer]) -> Row:
        try:
            row = self._read_row(group)
            return self._with_members(row, members) if members else row
        except StoreUnavailable as exc:
            self._fail(str(exc), bool(members))
            return self._unreachable(group, members)

    def _with_members(self, row: Row, members: list[Peer]) -> Row:
        """Add the members. Their announcements may be out of date, so the record decides which of them leads."""
        identity = self._snapshot.identity(members[0].group)
        has_had_leader = row.lease.state in (LeaseState.LED, LeaseState.SILENT, LeaseState.OPEN)
        record = self._snapshot.look(row.group) if has_had_leader else None
        holder = record.holder if record and row.lease.holder else None

        def corrected(peer: Peer) -> Peer:
            if peer.id == holder:
                return replace(peer, fence=row.lease.fence)  # presence entries in the store omit this
            has_handed_over = record and peer.store == identity and (peer.fence or 0) <= record.fence
            return replace(peer, fence=None) if has_handed_over else peer

        stores = distinct_stores(members)
        leader_is_here = any(peer.id == holder for peer in members)  # a restarted store has a new identity
        elsewhere = bool(stores) and identity not in stores and not leader_is_here
        return replace(row, members=tuple(map(corrected, members)), elsewhere=elsewhere)

    def _look(self, name: str) -> Record | None:
        """Read a record, with the time of its write on our clock."""
        record = self._snapshot.look(name)
        return record and self._write_times.on_our_clock(name, record, self.now)

    def _read_row(self, group: str) -> Row:
        failed_at = self._coordinator_failed_at.get(group, -math.inf)
        query = self._asks_leaders and self.now - failed_at >= COORDINATOR_RETRY_SECONDS
        row = read_row(self._look, group, self._where, self.now, COORDINATOR_TIMEOUT_SECONDS if query else 0.0)
        if query and row.items and row.items.total is None and not row.items.hands:
            self._coordinator_failed_at[group] = self.now
        return row

    def _fail(self, error: str, discovered: bool) -> None:
        """Record a store error. The exit status stays 0 if there are discovered peers to show."""
        self.error, self.status = error, int(not discovered)

    def _unreachable(self, group: str, members: Sequence[Peer] = ()) -> Row:
        return Row(LeaseStatus(group, self.now), self.now, self._where, members=tuple(members), store_error=self.error)


def _with_abandoned_job(row: Row) -> Row:
    """Name the process of an abandoned job if it is seen to be alive. A killed one leaves its order behind."""
    job = row.lease.abandoned
    if job is None:
        return row
    is_alive_here = is_alive(job.pid, job.tag)
    if is_alive_here:
        return replace(row, abandoned_in=Process(socket.gethostname(), job.pid))
    if is_alive_here is None:
        for peer in (*row.members, *row.processes):
            if peer.pid == job.pid and peer.id.endswith(job.tag):
                return replace(row, abandoned_in=Process(peer.host, peer.pid))
    return row


def _rank(row: Row) -> tuple[int, float]:
    return -importance(row), row.renewed if row.has_record else math.inf
