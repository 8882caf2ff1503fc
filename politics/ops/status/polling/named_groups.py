"""Selects the groups to read when the user has named groups or schedulers."""

import contextlib
from collections.abc import Mapping, Sequence, Set
from dataclasses import replace
from functools import partial
from itertools import chain

from election import Register, StoreUnavailable
from election.clock import SystemClock
from election.record import Record, check_name
from election.stores.pages import name_pages
from politics.health.status import JobKind
from politics.health.verdict import Evidence, is_unused
from politics.ops.status.add_ons import is_sharded, read_shards
from politics.ops.status.polling.prefixes import (
    last_finished_feed,
    names_under,
    recorded_groups,
    recorded_groups_within,
)
from politics.ops.status.polling.processes import LiveProcesses
from politics.ops.status.polling.snapshot import PollCache
from politics.ops.status.row import Row
from politics.peers.peer import has_job
from politics.worker.cron.each import announced_names
from politics.worker.cron.job_list import decode_jobs, list_key, overflow_key, read_job_list
from politics.worker.cron.scheduler_jobs import covered_jobs, is_each, is_forgotten, leases_under, overflowed_jobs

LIST_JOBS_SECONDS = 10.0
"""How often to look for new jobs of a named scheduler."""
BRIEF_SCAN_SECONDS = 0.5
"""How long a check searches for stopped workers under a scheduler's name."""

clock = SystemClock()


class NamedGroups:
    """The named groups and the jobs of the named schedulers. Finding them does not get slower as the store grows.

    The exception is a scheduler whose job list has overflowed, which takes a scan of the store. The search for stopped
    workers under a scheduler's name is a scan too, but it is given up after `BRIEF_SCAN_SECONDS`.

    Args:
        register: The store.
        names: The groups and schedulers.
        strict: Has three effects. First, a named lock or feed needs a leader, like any other named group. Second, a
            name that is not a group is a prefix. Unless it is a scheduler's, finding its groups takes a scan of the
            store. Third, a name that a sharded group shares with a scheduler stands for both, like a worker's.
        lists: If False, a prefix stands only for its running groups, and a scheduler only for its job list.
    """

    def __init__(self, register: Register, names: Sequence[str], *, strict: bool, lists: bool = True) -> None:
        self.names = [*map(check_name, names)]
        self._register = register
        self._strict = strict
        self._lists = lists
        self._jobs: dict[str, list[str]] = {}  # by scheduler; read again every `LIST_JOBS_SECONDS`
        self._jobs_read_at: dict[str, float] = {}
        self._shared: set[str] = set()
        """The names in `_jobs` that a group has too. That group may have replaced the scheduler."""
        self._under: dict[str, set[str]] = {}
        """The groups under each name, apart from its `_jobs`. They are looked up once, and only if `strict`."""
        self._only_recorded: set[str] = set()
        """The groups under a scheduler's name that have no discovered process. They are judged as if unnamed."""
        self.in_brief_scan = False
        """Whether the search for those groups is waiting for the store. The check has a result without them."""
        self.coverage: list[str] = []
        """For each name with groups under it that may have been left out, a sentence that says what is covered."""
        self._unlisted: set[str] = set()
        """The prefixes whose scan has failed or was skipped. The next poll looks them up again."""
        self.needs_listing = False
        """Whether a prefix or an overflowed job list has begun a scan of the store."""
        self.listing_error = ""
        """Why the search for the groups under a name has failed in the last poll, if it did."""

    def choose(self, snapshot: PollCache, live: LiveProcesses) -> list[str]:
        """Return the names, with each scheduler replaced by its jobs, and each prefix by its groups."""
        snapshot.fetch(self.names, keys=self._first_keys)
        # 1. A name may be a scheduler's. A `Scheduler.each` counts as a scheduler.
        due = [name for name in self.names if self._may_be_scheduler(name, snapshot) and self._is_job_list_due(name)]
        snapshot.fetch(due, keys=lambda name: [list_key(name), overflow_key(name)])
        with contextlib.suppress(StoreUnavailable):  # the rows report it
            for name in due:
                if overflow_key(name) in snapshot.cells:
                    self._read_jobs(name, snapshot, live)
        # 2. A name may also be a prefix. `_find_under` relies on the jobs from step 1.
        self.listing_error = ""
        while self._unlisted:
            del self._under[self._unlisted.pop()]
        for name in self.names:
            if self._strict and name not in self._under:
                try:
                    self._under[name] = self._find_under(name, snapshot, live)
                except StoreUnavailable as exc:
                    if exc.permanent or _has_own_record(snapshot, name):  # a group does not cover those under it
                        self.coverage.append(f"The groups under {name} could not be listed.")
                    else:
                        self.listing_error = str(exc)
        return [group for name in self.names for group in self._groups_of(name)]

    def select(self, rows: Sequence[Row]) -> list[Row]:
        """Set `required` in the rows of the chosen groups, and leave out what remains of a replaced scheduler."""
        scheduler_of = {job: name for name, jobs in self._jobs.items() for job in jobs}
        scheduler_of |= {row.group: row.scheduler for row in rows if row.scheduler}
        last_written = _last_writes(rows, scheduler_of)
        selected = []
        for row in rows:
            scheduler = scheduler_of.get(row.group, "")
            is_under_prefix = any(row.group in groups for groups in self._under.values())
            if row.named:
                is_feed = row.items is not None and row.items.is_feed
                may_be_free = row.lease.kind is JobKind.LOCK or is_feed
                required = self._strict or not may_be_free
            elif row.group in self._only_recorded:
                if row.lease.has_runs or row.shards or row.problems:  # unlike a finished `lead` block
                    selected.append(row)
                continue
            elif is_under_prefix and row.items and row.items.is_finished_feed:
                selected.append(replace(row, stands_for_prefix=True))
                continue
            elif is_under_prefix and not row.scheduler:
                required = True
            elif scheduler in self._shared and not row.processes:
                selected += self._unless_left_over(row, scheduler)
                continue
            else:
                required = _is_job_required(row, last_written.get(scheduler, 0.0))
                if not required and not row.lease.announces:
                    selected.append(replace(row, left_behind=True))
                    continue
            selected.append(replace(row, required=required))
        return selected

    def _unless_left_over(self, row: Row, scheduler: str) -> list[Row]:
        """Return the row of a job without a process, unless its scheduler's namesake seems to have replaced it."""
        is_left_over = row.unused or row.is_unknown  # `--ran-within` would report such a job forever
        if not is_left_over:
            return [replace(row, has_namesake=True)]
        if self._strict and row.has_record:
            self.coverage.append(f"Not checked: jobs of the scheduler {scheduler} that have been stopped for a day.")
        return []

    def _groups_of(self, name: str) -> list[str]:
        groups = {*self._jobs.get(name, ()), *self._under.get(name, ())}
        is_plain_name = not groups and name not in self._unlisted
        if is_plain_name or name in self._shared:
            groups.add(name)
        return sorted(groups)

    def _first_keys(self, name: str) -> list[str]:
        """Return a name's own key, and its job list's key if that is due. A name can have both."""
        if self._is_job_list_due(name):
            return [name, list_key(name)]
        return [name]

    def _may_be_scheduler(self, name: str, snapshot: PollCache) -> bool:
        if name not in snapshot.cells:
            return False
        had_jobs = bool(self._jobs.get(name))  # a worker may have taken the name since then
        if self._strict or had_jobs or not _has_own_record(snapshot, name):
            return True
        return bool(snapshot.cells.get(list_key(name)))

    def _is_job_list_due(self, name: str) -> bool:
        return name not in self._jobs or clock.now() - self._jobs_read_at[name] >= LIST_JOBS_SECONDS

    def _read_jobs(self, name: str, snapshot: PollCache, live: LiveProcesses) -> None:
        """Update `_jobs` and `_shared` for a name whose own cell and job list have been read."""
        has_own_record = _has_own_record(snapshot, name)
        cell = snapshot.cells[list_key(name)]
        listed = decode_jobs(cell.data, name) if cell else set()
        if self._lists and snapshot.cells.get(overflow_key(name)):
            self.needs_listing = True
            unlisted = leases_under(self._register, name) - listed
            snapshot.fetch(unlisted)
            listed |= overflowed_jobs(self._register, name, unlisted, snapshot.look)
        if listed and (self._strict or self._has_namesake(name, snapshot)):
            self._jobs[name] = _without_retired(snapshot, listed)
        elif has_own_record and not listed:
            self._jobs[name] = []
        elif listed or live.is_scheduler(name):  # any other name must not cost a scan of the store
            snapshot.fetch(listed)
            self._jobs[name] = covered_jobs(self._register, name, partial(_look, snapshot), lambda: listed)
        self._jobs_read_at[name] = clock.now()
        if self._jobs.get(name) and self._has_namesake(name, snapshot):
            self._shared.add(name)
        else:
            self._shared.discard(name)

    def _has_namesake(self, scheduler: str, snapshot: PollCache) -> bool:
        """Return whether a group or a lock has the scheduler's name too."""
        has_own_record = _has_own_record(snapshot, scheduler)
        if self._strict:
            return has_own_record or _has_shard_owner(snapshot, scheduler)
        return has_own_record and not is_each(partial(_look, snapshot), scheduler)  # `covered_jobs` handles that

    def _find_under(self, name: str, snapshot: PollCache, live: LiveProcesses) -> set[str]:
        """Return the groups to check for `name` as a prefix, and add to `coverage` if there may be more."""
        running = self._running_under(name, snapshot, live)

        # 1. A scheduler. Scan only briefly: its check must finish in time, however many locks the store holds.
        jobs = self._jobs.get(name)
        if jobs and name not in self._shared:
            recorded = self._scan_briefly(name)
            if recorded is None:
                self.coverage.append(f"Not checked: any stopped workers under {name}. To check one, name it too.")
                recorded = set()
            self._only_recorded |= recorded.difference(running, jobs, self.names)
            return (running | recorded).difference(jobs)

        # 2. A group, which is no prefix.
        is_only_prefix = _has_no_record(snapshot, name) and not _is_group(name, snapshot, live)
        if not is_only_prefix:
            if running.difference(self.names, jobs or ()):
                self.coverage.append(f"Not checked: the groups under {name}. To check one, name it too.")
            return set()

        # 3. A mere prefix. Scan the store, if it can list its groups.
        leases = self._scan_under(name)
        if groups := running | recorded_groups(snapshot, leases):
            return groups

        # 4. A prefix with nothing left to run. A finished feed shows that its name is not misspelled.
        feed = last_finished_feed(snapshot, leases)
        return {feed} if feed else set()

    def _scan_briefly(self, prefix: str) -> set[str] | None:
        """Return the `recorded_groups` under a prefix, or None if the store does not list them in time."""
        if not self._lists:
            return None
        self.in_brief_scan = True
        try:
            return recorded_groups_within(self._register, prefix, BRIEF_SCAN_SECONDS)
        except StoreUnavailable:  # the rows report an outage
            return None
        finally:
            self.in_brief_scan = False

    def _scan_under(self, prefix: str) -> set[str]:
        """Return the leases under a prefix, or note why they are unknown."""
        if not self._lists:
            self._unlisted.add(prefix)
            return set()
        self.needs_listing = True
        try:
            pages = name_pages(self._register, f"{prefix}/")
            leases = set(chain.from_iterable(pages or ()))
        except StoreUnavailable as exc:
            if exc.permanent:
                raise
            self._unlisted.add(prefix)
            self.listing_error = str(exc)
            return set()
        if pages is None:
            self.coverage.append(f"Not checked: any stopped workers under {prefix}, which this store cannot list.")
        return leases

    def _running_under(self, prefix: str, snapshot: PollCache, live: LiveProcesses) -> set[str]:
        """Return the groups under a prefix that have a discovered process, unless another deployment runs them."""
        discovered = names_under(prefix, live.members)
        groups = {group for group in discovered if live.may_use_this_store(group)}
        groups |= recorded_groups(snapshot, discovered - groups)  # ours, but their members have the wrong store
        for scheduler in names_under(prefix, live.schedulers):
            groups.update(_without_retired(snapshot, read_job_list(self._register, scheduler)))
        return groups


def _is_job_required(row: Row, last_written: float) -> bool:
    """Return whether a named scheduler's job stays required with age. One that may have been removed does not.

    Args:
        row: The job.
        last_written: The Unix time of the last write to any job of that scheduler.
    """
    if row.stopped or row.lease.kind is JobKind.UNKNOWN:
        return True
    if row.processes:
        names = announced_names(row.scheduler, row.group)
        return any(has_job(peer, name) for peer in row.processes for name in names)
    # The scheduler is dead, or does not announce itself. The job counts as removed if the scheduler went on without it.
    return not is_unused(row.lease, last_written, Evidence())


def _last_writes(rows: Sequence[Row], scheduler_of: Mapping[str, str]) -> dict[str, float]:
    """Return for each scheduler the Unix time of the last write to any of its jobs."""
    last_written: dict[str, float] = {}
    for row in rows:
        if row.has_record and row.group in scheduler_of:
            scheduler = scheduler_of[row.group]
            last_written[scheduler] = max(last_written.get(scheduler, 0.0), row.lease.written)
    return last_written


def _has_shard_owner(snapshot: PollCache, name: str) -> bool:
    shards = read_shards(snapshot.look, name, snapshot.now, snapshot.fetch)
    return shards is not None and bool(shards.ownership.owners)


def _has_no_record(snapshot: PollCache, name: str) -> bool:
    """Return whether the store has responded, and has no record of this name."""
    return name in snapshot.cells and not snapshot.cells[name]


def _has_own_record(snapshot: PollCache, name: str) -> bool:
    """Return whether the store has a record of this name that was not forgotten."""
    return bool(snapshot.cells.get(name)) and not is_forgotten(partial(_look, snapshot), name)


def _is_group(name: str, snapshot: PollCache, live: LiveProcesses) -> bool:
    """Return whether a name without a record has members or shards."""
    return name in live.members or is_sharded(snapshot.look, name)


def _without_retired(snapshot: PollCache, jobs: Set[str]) -> list[str]:
    snapshot.fetch(jobs)
    return sorted(job for job in jobs if not is_forgotten(partial(_look, snapshot), job))


def _look(snapshot: PollCache, name: str) -> Record | None:
    """Like `PollCache.look`, but one unreachable server does not hide the jobs on the others."""
    try:
        return snapshot.look(name)
    except StoreUnavailable:  # its row reports that
        return None
