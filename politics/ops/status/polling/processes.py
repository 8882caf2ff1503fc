"""Finds the live workers and scheduler processes for one poll."""

import socket
from collections.abc import Sequence
from dataclasses import replace
from functools import cached_property

from election import Register, StoreUnavailable
from election.record import MAX_HOST_LENGTH
from election.runtime.process_tags import is_alive
from politics.health.status import Process
from politics.health.verdict import Reason
from politics.ops.status.polling.restarts import with_current_identity
from politics.ops.status.polling.snapshot import PollCache
from politics.ops.status.row import Row
from politics.peers.peer import Peer, SchedulerPeer, display_name, distinct_stores, obstacles_of, union
from politics.peers.roster import RosterReader


class LiveProcesses:
    """The `discovered` peers by name. The store's roster is read only if a scheduler is of interest.

    Attributes:
        members: the workers of each group.
        schedulers: the discovered processes of each scheduler, whichever store it uses.
    """

    def __init__(
        self, discovered: Sequence[Peer], register: Register, roster: RosterReader, snapshot: PollCache
    ) -> None:
        self._register = register
        self._roster = roster
        self._snapshot = snapshot
        self.members: dict[str, list[Peer]] = {}
        self.schedulers: dict[str, list[Peer]] = {}
        for peer in with_current_identity(discovered, register, snapshot, roster):
            by_name = self.schedulers if isinstance(peer, SchedulerPeer) else self.members
            by_name.setdefault(display_name(peer), []).append(peer)

    def is_scheduler(self, name: str) -> bool:
        """Return whether a scheduler of this name has a live process that uses our store.

        Raises:
            StoreUnavailable: the roster cannot be read.
        """
        return name in self.all_schedulers_here()

    def may_use_this_store(self, group: str) -> bool:
        """Return whether one of a group's `members` uses our store, or none has reached a store yet."""
        members = self.members[group]
        return not distinct_stores(members) or self._use_this_store(members)

    def discovered_schedulers_here(self) -> dict[str, list[Peer]]:
        """Return the `schedulers` that use our store."""
        return {name: peers for name, peers in self.schedulers.items() if self._use_this_store(peers)}

    def all_schedulers_here(self) -> dict[str, list[Peer]]:
        """Return the processes of each scheduler that uses our store, including those that only its roster lists.

        Raises:
            StoreUnavailable: the roster cannot be read.
        """
        here = self.discovered_schedulers_here()
        for peer in self._in_roster:
            if isinstance(peer, SchedulerPeer):
                name = display_name(peer)
                known = here.get(name) or self.schedulers.get(name, [])
                here[name] = union([peer], known)
        return here

    @cached_property
    def _in_roster(self) -> list[Peer]:
        return with_current_identity(self._roster.read(), self._register, self._snapshot, self._roster)

    def _use_this_store(self, peers: list[Peer]) -> bool:
        """Return whether any of these peers announces the identity of our store."""
        try:
            return self._snapshot.identity(peers[0].group) in distinct_stores(peers)
        except StoreUnavailable:
            return False


def with_processes_elsewhere(row: Row, discovered: Sequence[Peer]) -> Row:
    """Correct a `stopped` row if its scheduler has `discovered` processes that use another store or cannot reach it."""
    uses_another_store = bool(distinct_stores(discovered))
    is_cut_off = bool(discovered) and all(obstacles_of(peer).store_down for peer in discovered)
    if not row.stopped or not (uses_another_store or is_cut_off):
        return row
    if Reason.STOPPED not in row.reasons:
        # The verdict ignores `stopped` for a job that is no longer used in this store. The discovered processes then
        # belong to another deployment, so they are not shown.
        return replace(row, stopped=False)
    return replace(row, stopped=False, processes=tuple(discovered), elsewhere=uses_another_store)


def with_abandoned_job(row: Row) -> Row:
    """Name the process of an abandoned job if it is seen to be alive. A killed one leaves its order behind."""
    job = row.lease.abandoned
    if job is None:
        return row
    is_alive_here = is_alive(job.pid, job.tag)
    if is_alive_here:
        return replace(row, abandoned_in=Process(socket.gethostname()[:MAX_HOST_LENGTH], job.pid))
    if is_alive_here is None:  # this host cannot tell, but the process may announce itself
        for peer in (*row.members, *row.processes):
            if peer.pid == job.pid and peer.id.endswith(job.tag):
                return replace(row, abandoned_in=Process(peer.host, peer.pid))
    return row
