"""The `Finding` type, and the findings about peers, memcached and SQLite. Pure."""

import enum
import itertools
import re
import statistics
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field

from election.durations import format_duration
from politics.peers.peer import Peer, disagreements, distinct_stores
from politics.peers.timing import REMEDIES

MIN_VERSION = (1, 4, 0)
MAX_LISTED_NAMES = 10  # names listed in one finding
MAX_DRIFT = 0.01
TICK_TOLERANCE = 0.05  # apparent error in a single second, because a busy server notices ticks late
# Filesystem types (Linux and macOS names) whose locks may reach other hosts late or never.
NETWORK_FILESYSTEMS = {
    "9p", "afpfs", "afs", "beegfs", "ceph", "cifs", "fuse.ceph-fuse", "fuse.glusterfs", "fuse.s3fs", "fuse.sshfs",
    "gfs2", "glusterfs", "gpfs", "lustre", "ncpfs", "nfs", "nfs4", "ocfs2", "smb3", "smbfs", "virtiofs", "vboxsf",
    "webdav",
}  # fmt: skip
REMEASURE_REMEDY = "run the doctor again when both hosts are less busy"
BYPASS_PROXY_REMEDY = "connect to memcached directly: a proxy or load balancer may fail over to another server"
# The `stats` counters that increase when an item is dropped, apart from flushes.
DROP_COUNTERS = ("evictions", "store_no_memory", "store_too_large", "slab_reassign_busy_deletes")


class Level(enum.StrEnum):
    """The severity of a finding."""

    FINE = "fine"
    ADVICE = "advice"
    """Elections are slower or less frequent than they could be, but mutual exclusion holds."""
    DANGER = "danger"
    """There may be two leaders, or none."""


@dataclass(frozen=True, slots=True)
class Finding:
    """What was checked, what was found, and what to do about it."""

    level: Level
    subject: str
    text: str
    remedy: str = ""


def fine(subject: str, text: str) -> Finding:
    """Return a finding that needs no action."""
    return Finding(Level.FINE, subject, text)


def advice(subject: str, text: str, remedy: str) -> Finding:
    """Return a finding that affects performance or availability, but not safety."""
    return Finding(Level.ADVICE, subject, text, remedy)


def danger(subject: str, text: str, remedy: str) -> Finding:
    """Return a finding that can lead to two leaders, or none."""
    return Finding(Level.DANGER, subject, text, remedy)


def abbreviate(names: Sequence[str], limit: int = MAX_LISTED_NAMES, rest: str = "more") -> str:
    """List the first `limit` names, and count the others."""
    return ", ".join(names[:limit]) + (f" and {len(names) - limit} {rest}" if len(names) > limit else "")


def check_latency(subject: str, action: str, round_trips: Sequence[float], ttl: float) -> Finding:
    """Return the finding about the times in seconds that `action` took, for leases of `ttl` seconds."""
    median = statistics.median(round_trips)
    text = f"{action} in {median * 1000:.2f} ms (median of {len(round_trips)})"
    if median > ttl / 30:
        return advice(subject, f"{text}, which is slow for a {ttl:g} s lease", "use a closer server or a longer lease")
    return fine(subject, text)


def check_peers(peers: Sequence[Peer], ours: Mapping[str, str], error: str = "") -> Iterator[Finding]:
    """Yield the findings about the workers on the network.

    Args:
        peers: The discovered workers.
        ours: For each group, the identity of the store that this host would use, if it is reachable.
        error: Why discovery failed, if it did.
    """
    if error:
        yield advice("peers", f"cannot be discovered: {error}", "no action needed if all members use the same store")
        return
    groups: dict[str, list[Peer]] = {}
    for peer in peers:
        groups.setdefault(peer.group, []).append(peer)
    listed = abbreviate([f"{group} ({len(members)})" for group, members in sorted(groups.items())], rest="more groups")
    yield fine("peers", f"{len(peers)} discovered: {listed}" if peers else "no workers discovered")
    elsewhere: dict[str, list[str]] = {}
    for group, members in sorted(groups.items()):
        yield from _check_timing(group, members)
        named = sorted(distinct_stores(members))
        if len(named) > 1:
            places = "; ".join(f"{store}: {_processes_using(members, store)}" for store in named)
            yield danger(
                f"peers of {group}",
                f"use {len(named)} stores, each with its own leader (split brain): {places}",
                "configure the same store everywhere, or use different group names",
            )
        elif named and ours.get(group, named[0]) != named[0]:
            elsewhere.setdefault(named[0], []).append(group)
    for store, found in elsewhere.items():
        members = [peer for group in found for peer in groups[group]]
        yield advice(
            f"peers of {abbreviate(found, rest='more groups')}",
            f"use a different store: {_processes_using(members, store)}",
            "configure their store before starting one of their workers here",
        )


def _check_timing(group: str, members: Sequence[Peer]) -> Iterator[Finding]:
    for setting, members_by_value in disagreements(members).items():
        values = [f"{value} on {_processes(peers)}" for value, peers in sorted(members_by_value.items())]
        severity = danger if setting == "lease_ttl" else advice
        text = f"disagree on {setting}: {'; '.join(values[:MAX_LISTED_NAMES])}"
        yield severity(f"peers of {group}", text, REMEDIES[setting])


def _processes_using(members: Sequence[Peer], store: str) -> str:
    return _processes([peer for peer in members if peer.store == store])


def _processes(peers: Sequence[Peer]) -> str:
    return abbreviate([f"{peer.host}:{peer.pid}" for peer in peers])


@dataclass(frozen=True, slots=True)
class ClockTick:
    """The server's `uptime` changed to `second` at a local time between `after` and `before`."""

    second: int
    after: float
    before: float


@dataclass(frozen=True, slots=True, kw_only=True)
class MemcachedServer:
    """Measurements of one memcached server, or of a proxy in front of it.

    Attributes:
        error: Why the measurement failed, if it did.
        reached: Whether a connection could be opened.
        round_trips: Response times in seconds.
        processes: The pid and start time that the server reported on each of several connections.
        commands: What is wrong with the commands that leases use; empty if they work.
        ours: The number of items that belong to politics; None if they could not be counted.
        behind: How many seconds the server's wall clock is behind the local one.
        slab_bytes: Memory assigned to slab classes.
    """

    address: str = field(kw_only=False)
    error: str = ""
    reached: bool = True
    round_trips: tuple[float, ...] = ()
    version: str = ""
    processes: tuple[tuple[str, int], ...] = ()
    commands: str = ""
    stats: Mapping[str, str] = field(default_factory=dict)
    settings: Mapping[str, str] = field(default_factory=dict)
    ours: int | None = None
    ticks: tuple[ClockTick, ...] = ()
    behind: float = 0.0
    slab_bytes: int = 0

    def stat(self, name: str) -> int:
        """Return a counter, or 0 if the server does not report it."""
        text = self.stats.get(name, "")
        return int(text) if text.isdecimal() else 0


def connection_remedy(where: str, error: str) -> str:
    """Suggest a fix for a connection error, given the server's address."""
    # Each driver wraps the operating system's error in its own way, and only the text survives in all of them.
    if "refused" in error and not re.search(r"(^|\W)(127\.|localhost|::1\W)", where):
        return "start it, or make it listen on this address: many servers bind to 127.0.0.1 by default"
    if "timed out" in error:
        return "start it, correct the address, or open its port in the firewall"
    return "start it, or correct the address"


def check_memcached_server(server: MemcachedServer, ttl: float, standalone: bool = True) -> Iterator[Finding]:
    """Yield the findings about one memcached server. `standalone` is False for a member of a quorum."""
    subject = f"memcached {server.address}"
    # memcached has no error codes: this is the line that it sends.
    if "Too many open connections" in server.error:
        yield (danger if standalone else advice)(subject, "is at its connection limit", "raise the limit (-c)")
        return
    if not server.reached:
        remedy = f"{connection_remedy(server.address, server.error)}. No leader can be elected until then"
        yield danger(subject, f"is unreachable: {server.error}", remedy)
        return
    if server.error:
        severity = danger if standalone else advice  # a quorum tolerates one failure
        yield severity(
            subject, f"accepts connections but does not respond like memcached: {server.error}", BYPASS_PROXY_REMEDY
        )
        return
    yield check_latency(subject, "responds", server.round_trips, ttl)
    yield from _check_identity(server, subject)
    if server.stats:
        yield from _check_memory(server, subject)
    if standalone:  # a quorum does not rely on a server's loss counters or uptime
        yield from _check_losses(server, ttl, subject) if server.stats else ()
        yield from _check_clock(server, subject)


def _check_identity(server: MemcachedServer, subject: str) -> Iterator[Finding]:
    number = re.match(r"(\d+)\.(\d+)\.(\d+)", server.version)
    if not number or not {"pid", "uptime", "curr_items", "cmd_flush"} <= server.stats.keys():
        yield danger(subject, f"is not memcached: it identifies as {server.version!r}", BYPASS_PROXY_REMEDY)
    elif server.settings.get("proxy_enabled", "no") not in ("no", "0"):
        yield advice(subject, "runs as a proxy, so each first election waits one lease", BYPASS_PROXY_REMEDY)
    elif (several := _count_processes(server.processes)) > 1:
        yield danger(subject, f"is {several} different servers behind one address", BYPASS_PROXY_REMEDY)
    elif tuple(map(int, number.groups())) < MIN_VERSION:
        yield danger(subject, f"is version {server.version}", "use 1.4 or later")
    else:
        yield fine(subject, f"is version {server.version}, up for {format_duration(server.stat('uptime'))}")
    if server.commands:
        yield danger(subject, f"does not support compare-and-swap: {server.commands}", "start it without -C")


def _count_processes(processes: tuple[tuple[str, int], ...]) -> int:
    """Count distinct processes. Start times are rounded to seconds, so they may differ slightly."""
    pairs = itertools.pairwise(sorted(processes))
    return 1 + sum(pid != other or other_start > start + 2 for (pid, start), (other, other_start) in pairs)


def _check_memory(server: MemcachedServer, subject: str) -> Iterator[Finding]:
    used = server.stat("bytes")
    limit = server.stat("limit_maxbytes")
    items = f"politics items: {'unknown' if server.ours is None else server.ours}"
    full = f"{used / limit:.0%} of its memory is used" if limit else "its memory has no limit"
    if limit and used > 0.8 * limit and server.settings.get("evictions") == "off":
        yield advice(subject, f"{full}, and renewals fail once it is full; {items}", "give it more memory (-m)")
    elif limit and used > 0.8 * limit and not server.stat("evictions"):
        yield advice(subject, f"{full}, and it evicts items once it is full; {items}", "give it more memory (-m)")
    elif limit and server.slab_bytes > 0.8 * limit and server.settings.get("evictions") == "off":
        yield advice(
            subject,
            f"{full}, but {min(server.slab_bytes / limit, 1):.0%} is assigned to slab classes, and renewals fail once "
            f"their class is full; {items}",
            "restart it with more memory (-m)",
        )
    else:
        yield fine(subject, f"{full}; {items}")


def _check_losses(server: MemcachedServer, ttl: float, subject: str) -> Iterator[Finding]:
    dropped = sum(map(server.stat, DROP_COUNTERS))
    flushes = server.stat("cmd_flush")
    uptime = server.stat("uptime")
    slow = "so each first election waits one lease"
    counts = server.stats.keys() >= set(DROP_COUNTERS)
    if not counts:
        yield advice(subject, f"does not count all dropped items, {slow}", "use 1.6.13 or later")
    # `stats reset` clears `total_items` but not `curr_items`.
    if server.stat("total_items") < server.stat("curr_items"):
        text = "its counters were cleared (stats reset), which hides lost leases"
        yield danger(subject, text, "restart it, and never use stats reset")
    if dropped:
        yield advice(
            subject,
            f"has dropped {dropped} items for lack of memory, {slow}",
            "give it more memory (-m), or use a dedicated server with -M, and restart it",
        )
    if flushes:
        yield advice(
            subject, f"was flushed {flushes} times, {slow}", "find out what calls flush_all, and restart the server"
        )
    if uptime < ttl * (1 + MAX_DRIFT) + 3:  # as in election/stores/memcached/register.py
        yield advice(
            subject,
            f"has only been up for {format_duration(uptime)}, so a first election waits one lease ({ttl:g} s)",
            "no action needed: this is temporary",
        )
    elif counts and not dropped and not flushes:
        yield fine(subject, "has lost nothing since it started, so a first election is immediate")


def _check_clock(server: MemcachedServer, subject: str) -> Iterator[Finding]:
    if len(server.ticks) > 1:
        slowest, fastest = clock_rate_bounds(server.ticks[0], server.ticks[-1])
        rates = list(itertools.starmap(clock_rate_bounds, itertools.pairwise(server.ticks)))
        if all(low > 1 + TICK_TOLERANCE for low, _ in rates) or all(high < 1 - TICK_TOLERANCE for _, high in rates):
            yield danger(
                subject,
                f"its clock runs at {slowest:.3f} to {fastest:.3f} times the local rate (limit: {MAX_DRIFT:.0%})",
                "check the clocks of both hosts",
            )
        elif (error := max(abs(slowest - 1), abs(fastest - 1))) <= TICK_TOLERANCE:
            yield fine(subject, f"its clock runs at the local rate, within {error:.1%} (measurement error)")
        else:
            measured = f"{slowest:.2f} to {fastest:.2f} times the local rate"
            yield advice(subject, f"the measurement of its clock is inconclusive ({measured})", REMEASURE_REMEDY)
    elif server.stats:
        yield advice(subject, "its clock rate could not be measured", REMEASURE_REMEDY)
    if abs(server.behind) > 60:
        yield advice(
            subject,
            f"its wall clock and this host's differ by {format_duration(abs(server.behind))}",
            "run NTP on both hosts (affects fencing tokens and status, not leases)",
        )


def clock_rate_bounds(first: ClockTick, last: ClockTick) -> tuple[float, float]:
    """Return lower and upper bounds for the server's clock rate relative to the local clock."""
    seconds = last.second - first.second
    return seconds / (last.before - first.after), seconds / max(last.after - first.before, 1e-9)


@dataclass(frozen=True, slots=True, kw_only=True)
class SQLiteMeasurements:
    """Measurements of an SQLite store.

    Attributes:
        error: Why the file cannot be used; empty if it can.
        exists: Whether the file exists. If not, a temporary file was measured in its place.
        filesystem: The filesystem type; empty if unknown.
        old_enough: Whether the file is older than one lease.
        leases: The number of stored leases.
        round_trips: Write times in seconds.
        mode: The file's permissions.
        folder_mode: Its directory's permissions.
    """

    path: str = field(kw_only=False)
    error: str = ""
    exists: bool = True
    filesystem: str = ""
    old_enough: bool = True
    leases: int = 0
    round_trips: tuple[float, ...] = ()
    mode: int = 0o600
    folder_mode: int = 0o700


def check_sqlite_file(file: SQLiteMeasurements, ttl: float) -> Iterator[Finding]:
    """Yield the findings about an SQLite store, for leases of `ttl` seconds."""
    subject = f"sqlite {file.path}"
    if file.error:
        yield danger(subject, f"cannot be used: {file.error}", "use a file that this user can write to")
        return
    median = statistics.median(file.round_trips)
    usable = "is writable" if file.exists else "can be created"
    yield fine(subject, f"{usable} and responds in {median * 1000:.2f} ms (median of {len(file.round_trips)})")
    leases = "1 lease" if file.leases == 1 else f"{file.leases} leases"
    yield fine(subject, f"stores {leases}, for this host only")
    if file.filesystem in NETWORK_FILESYSTEMS:
        yield danger(
            subject,
            f"is on a network file system ({file.filesystem}), whose locks cannot be relied on",
            "use a local disk for one host, or memcached for several",
        )
    elif file.filesystem == "overlay":
        yield advice(
            subject,
            "is in a container's writable layer, so each container has its own file and its own leader",
            "mount a shared volume, or use memcached",
        )
    yield from _check_permissions(file, subject)
    if not file.exists:
        yield advice(subject, "does not exist yet", "check the path, or start a worker, which creates it")
    elif not file.old_enough:
        yield advice(
            subject,
            f"is newer than one lease ({ttl:g} s), so a first election may wait",
            "no action needed: this is temporary",
        )


def _check_permissions(file: SQLiteMeasurements, subject: str) -> Iterator[Finding]:
    """Yield a finding if other users have too much access. A sticky bit protects the files in a directory."""
    if file.mode & 0o002 or (file.folder_mode & 0o002 and not file.folder_mode & 0o1000):
        yield danger(
            subject,
            f"or its directory is world-writable ({file.mode:04o} in {file.folder_mode:04o}), so any user can "
            "revoke or take a lease",
            "chmod 600 the file and its -wal and -shm files, and chmod 700 its directory",
        )
    elif file.mode & 0o077:
        what = "written" if file.mode & 0o022 else "read"
        yield advice(
            subject,
            f"can be {what} by other users ({file.mode:04o}): any reader can lock the file and block elections",
            "chmod 600 the file and its -wal and -shm files, unless those users share the leases",
        )


def check_records(unreadable: Sequence[str]) -> Iterator[Finding]:
    """Yield a finding if any group has an unreadable record."""
    if unreadable:
        text = f"no leader can be elected in {abbreviate(unreadable)}: the record is unreadable"
        yield danger("records", text, "politics forget GROUP")


def check_store_choice(kind: str, named: bool) -> Iterator[Finding]:
    """Yield a finding if the store is in memory, or is the default SQLite file because none was configured."""
    if kind == "memory":
        yield danger("store", "memory:// is private to each process, so each process leads", "use it in tests only")
    elif not named:
        yield advice(
            "store",
            "none is configured, so the default SQLite file is used and each host has its own leader",
            "for several hosts, set --store, --servers, $POLITICS_STORE or `store` on the worker class",
        )
