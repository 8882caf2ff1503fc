"""The waits of `politics forget` and `politics history` for a process that looks dead.

An old timestamp does not prove death, because a live process with a slow clock writes old timestamps too. So these
functions watch for a change, and time the silence on this host's clock.
"""

import time
from collections.abc import Sequence

from rich.text import Text

from election import Register
from election.admin.many_leases import read_cells
from election.clock import uptime, wall_ms
from election.record import Record, decode
from election.values.durations import format_duration
from politics.cli.check import POLL_SECONDS
from politics.cli.output.progress import progress_display
from politics.health.status import JobKind, LeaseState, LeaseStatus
from politics.health.verdict import FIRST_ELECTION_SECONDS
from politics.ops.status.polling.groups import GroupPoller
from politics.ops.status.row import DAY, Row

OLD_LEASE_WATCH_SECONDS = 10.0
"""The longest wait for a lease that looks over a day old. Its TTL may be hours, and few clocks are that far behind.

A live leader with such a clock can be retired if its TTL is 30 seconds or more, because it may not renew in this time.
"""


def poll_until_confirmed(poller: GroupPoller) -> list[Row]:
    """Poll until each process that could run one of the jobs has either sent a heartbeat, or missed three."""
    rows = poller.poll()
    with progress_display() as show:
        while poller.has_unconfirmed_process(rows):
            show(Text("waiting for three heartbeats, in case a process only has a slow clock"))
            time.sleep(POLL_SECONDS)
            rows = poller.poll()
    return rows


def watch_for_write(register: Register, group: str, leases: Sequence[LeaseStatus]) -> Record | None:
    """Watch the leases of `group` that look abandoned. Return the first record that a worker writes meanwhile, if any.

    Raises:
        StoreUnavailable: the store is unreachable.
        BadRecord: a record has become unreadable.
    """
    doubtful = {lease.name: lease for lease in leases if _is_doubtful(lease, group)}
    seconds = max(map(_seconds_to_watch, doubtful.values()), default=0.0)
    written = watch_leases(register, list(doubtful), seconds, enough=1)
    return next(iter(written.values()), None)


def watch_leases(register: Register, names: Sequence[str], seconds: float, *, enough: int) -> dict[str, Record]:
    """Return the leases that workers write within `seconds`, or as soon as there are `enough` of them."""
    if not names:
        return {}

    def read() -> dict[str, Record]:
        return {name: decode(name, cell.data) for name, cell in read_cells(register, names).items()}

    # An operator's command also changes a record, but not its key.
    first_keys = {name: record.key for name, record in read().items()}
    written: dict[str, Record] = {}
    remaining = seconds
    until = uptime() + remaining
    with progress_display() as show:
        while remaining > 0 and len(written) < enough:
            show(Text(f"waiting {format_duration(remaining)}, in case a worker only has a slow clock"))
            time.sleep(min(POLL_SECONDS, remaining))
            remaining = until - uptime()  # before the read, so that the last read starts after the deadline
            written = {name: record for name, record in read().items() if record.key != first_keys.get(name)}
    return written


def _is_doubtful(lease: LeaseStatus, group: str) -> bool:
    """Return whether the lease looks expired, or is the group's own and has never had a leader.

    The age of a shard's or job's vacant record decides nothing, so a wrong clock does not matter there.
    """
    awaits_first_election = lease.name == group and lease.kind is JobKind.UNKNOWN and lease.state is LeaseState.VACANT
    return lease.state is LeaseState.SILENT or awaits_first_election


def _seconds_to_watch(lease: LeaseStatus) -> float:
    """Return within how many seconds a live worker would write the record."""
    seconds = lease.ttl
    if lease.state is LeaseState.VACANT:
        seconds += FIRST_ELECTION_SECONDS
    if wall_ms() / 1000 - lease.written > DAY:
        return min(seconds, OLD_LEASE_WATCH_SECONDS)
    return seconds
