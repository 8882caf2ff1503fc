"""The faults that `chaos` injects. Each is a context manager that repairs the fault on exit."""

import contextlib
import dataclasses
import signal
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager
from dataclasses import dataclass

from tests.hosts.cluster import GROUP, Cluster
from tests.hosts.kinds import KINDS, Kind

Inject = Callable[[Cluster], AbstractContextManager[None]]
When = Callable[[Kind], bool]


@dataclass(frozen=True)
class Fault:
    """A fault, and its effect on leadership if it lasts longer than a lease.

    Attributes:
        inject: Returns the context manager that applies the fault.
        fails_over: Whether the leader changes, or None if either outcome is valid.
        store_outage: The store may be unavailable to all workers, so there may be no leader.
        store: It targets a server or its data.
        loses_history: The record and its leader may be lost together.
        tolerated: It targets one of several servers, so the leader must be unaffected.
    """

    inject: Inject
    fails_over: bool | None
    store_outage: bool = False
    store: bool = False
    loses_history: bool = False
    tolerated: bool = False


_ALL: dict[str, tuple[Fault, When]] = {}


def fault(
    *, fails_over: bool | None, when: When = lambda _: True, **more: bool
) -> Callable[[Callable[[Cluster], Iterator[None]]], None]:
    """Register a fault for the stores that match `when`. Its name is the function's, with spaces."""

    def register(function: Callable[[Cluster], Iterator[None]]) -> None:
        made = Fault(contextlib.contextmanager(function), fails_over, **more)
        _ALL[function.__name__.replace("_", " ")] = made, when

    return register


def faults(kind: Kind) -> dict[str, Fault]:
    """Return a store's faults by name, with "server" replaced by the name of its server.

    If a server takes longer than a lease to restart, its restart counts as an outage.
    """
    found = {}
    for name, (entry, when) in _ALL.items():
        if when(kind):
            if name == "server restarted" and not kind.restarts_quickly:
                entry = dataclasses.replace(entry, fails_over=None, store_outage=True)
            found[name.replace("server", kind.server)] = entry
    return found


def has_server(kind: Kind) -> bool:
    return kind.servers > 0


def has_one_server(kind: Kind) -> bool:
    return kind.servers == 1


def has_one_volatile_server(kind: Kind) -> bool:
    """Return whether the store is a single server without persistence."""
    return kind.servers == 1 and kind.volatile


def has_several_servers(kind: Kind) -> bool:
    return kind.servers > 1


@fault(fails_over=True)
def leader_killed(cluster: Cluster) -> Iterator[None]:
    host = cluster.latest_leader()
    cluster.signal(host, signal.SIGKILL)
    yield
    cluster.start(host)


@fault(fails_over=False)
def standby_killed(cluster: Cluster) -> Iterator[None]:
    host = cluster.random_standby()
    cluster.signal(host, signal.SIGKILL)
    yield
    cluster.start(host)


@fault(fails_over=True)
def leader_terminated(cluster: Cluster) -> Iterator[None]:
    host = cluster.latest_leader()
    process = cluster.signal(host, signal.SIGTERM)
    yield
    cluster.end(process)
    cluster.start(host)


@fault(fails_over=True)
def leader_paused(cluster: Cluster) -> Iterator[None]:
    host = cluster.latest_leader()
    cluster.signal(host, signal.SIGSTOP)
    yield
    cluster.signal(host, signal.SIGCONT)


@fault(fails_over=False)
def standby_paused(cluster: Cluster) -> Iterator[None]:
    host = cluster.random_standby()
    cluster.signal(host, signal.SIGSTOP)
    yield
    cluster.signal(host, signal.SIGCONT)


@fault(fails_over=True, when=has_server)
def leader_cut_from_store(cluster: Cluster) -> Iterator[None]:
    with cluster.degrade_links([cluster.latest_leader()], cluster.stores, cut=True):
        yield


@fault(fails_over=True, when=has_server)
def answers_to_the_leader_cut(cluster: Cluster) -> Iterator[None]:
    """The leader's writes are applied, but the responses are lost."""
    with cluster.degrade_links(cluster.stores, [cluster.latest_leader()], both_ways=False, cut=True):
        yield


@fault(fails_over=False, when=has_server)
def standby_cut_from_store(cluster: Cluster) -> Iterator[None]:
    with cluster.degrade_links([cluster.random_standby()], cluster.stores, cut=True):
        yield


@fault(fails_over=False)
def leader_cut_from_standbys(cluster: Cluster) -> Iterator[None]:
    leader = cluster.latest_leader()
    with cluster.degrade_links([leader], [host for host in cluster.workers if host != leader], cut=True):
        yield


@fault(fails_over=None, store_outage=True, when=has_server)
def everybody_cut_from_store(cluster: Cluster) -> Iterator[None]:
    with cluster.degrade_links(cluster.stores, cluster.workers, cut=True):
        yield


@fault(fails_over=False, when=has_server)
def packets_delayed(cluster: Cluster) -> Iterator[None]:
    """Delay packets by 30 to 90 ms each way.

    A lease must cover two writes, and each may wait for one announcement request on the shared connection. Those four
    round trips take at most 0.72 s of the 1 s lease.
    """
    with cluster.degrade_links(cluster.stores, cluster.workers, delay=0.06):
        yield


@fault(fails_over=None, when=has_server)
def packets_lost(cluster: Cluster) -> Iterator[None]:
    """Drop one packet in ten, each way."""
    with cluster.degrade_links(cluster.stores, cluster.workers, loss=0.1):
        yield


@fault(fails_over=None, store_outage=True, when=has_server)
def packets_held_up(cluster: Cluster) -> Iterator[None]:
    """Delay packets by 200 to 600 ms each way, so every response arrives after its timeout."""
    with cluster.degrade_links(cluster.stores, cluster.workers, delay=0.4):
        yield


@fault(fails_over=None, store_outage=True, when=has_server)
def most_packets_lost(cluster: Cluster) -> Iterator[None]:
    """Drop half of the packets each way, so an occasional call succeeds."""
    with cluster.degrade_links(cluster.stores, cluster.workers, loss=0.5):
        yield


@fault(fails_over=False, when=has_one_server, store=True)
def server_restarted(cluster: Cluster) -> Iterator[None]:
    cluster.servers[0].restart()
    yield


@fault(fails_over=None, when=has_one_server, store_outage=True, store=True)
def server_down(cluster: Cluster) -> Iterator[None]:
    cluster.servers[0].stop()
    yield
    cluster.servers[0].start()


@fault(fails_over=None, when=has_one_server, store_outage=True, store=True)
def server_frozen(cluster: Cluster) -> Iterator[None]:
    cluster.servers[0].freeze()
    yield
    cluster.servers[0].thaw()


@fault(fails_over=False, when=has_one_volatile_server, store=True)
def server_flushed(cluster: Cluster) -> Iterator[None]:
    cluster.servers[0].ask("flush_all")
    yield


@fault(fails_over=False, when=has_one_volatile_server, store=True)
def server_filled(cluster: Cluster) -> Iterator[None]:
    """Fill the server until it evicts the record."""
    cluster.servers[0].evict(f"politics:{GROUP}")
    yield


@fault(fails_over=True, when=has_one_volatile_server, store=True, loses_history=True)
def leader_and_record_lost(cluster: Cluster) -> Iterator[None]:
    """Kill the leader together with a server, as when they share a host."""
    host = cluster.latest_leader()
    cluster.signal(host, signal.SIGKILL)
    cluster.servers[0].restart()
    yield
    cluster.start(host)


# A quorum's leader must survive any failure of one of the three servers.


@fault(fails_over=False, when=has_several_servers, store=True, tolerated=True)
def one_server_restarted(cluster: Cluster) -> Iterator[None]:
    cluster.random_servers(1)[0].restart()
    yield


@fault(fails_over=False, when=has_several_servers, store=True, tolerated=True)
def one_server_replaced(cluster: Cluster) -> Iterator[None]:
    """Kill one server, and later start an empty one in its place."""
    (server,) = cluster.random_servers(1)
    server.stop()
    yield
    server.start()


@fault(fails_over=False, when=has_several_servers, store=True, tolerated=True)
def one_server_frozen(cluster: Cluster) -> Iterator[None]:
    (server,) = cluster.random_servers(1)
    server.freeze()
    yield
    server.thaw()


@fault(fails_over=False, when=has_several_servers, store=True, tolerated=True)
def one_server_flushed(cluster: Cluster) -> Iterator[None]:
    cluster.random_servers(1)[0].ask("flush_all")
    yield


@fault(fails_over=False, when=has_several_servers, store=True, tolerated=True)
def one_server_cut_off(cluster: Cluster) -> Iterator[None]:
    with cluster.degrade_links([cluster.rng.choice(cluster.stores)], cluster.workers, cut=True):
        yield


@fault(fails_over=True, when=has_several_servers, store=True)
def leader_and_one_server_lost(cluster: Cluster) -> Iterator[None]:
    """Kill the leader together with a server, as when they share a host."""
    host, (server,) = cluster.latest_leader(), cluster.random_servers(1)
    cluster.signal(host, signal.SIGKILL)
    server.stop()
    yield
    server.start()
    cluster.start(host)


@fault(fails_over=None, when=has_several_servers, store_outage=True, store=True)
def two_servers_cut_off(cluster: Cluster) -> Iterator[None]:
    with cluster.degrade_links(cluster.rng.sample(cluster.stores, 2), cluster.workers, cut=True):
        yield


@fault(fails_over=None, when=has_several_servers, store_outage=True, store=True)
def two_servers_frozen(cluster: Cluster) -> Iterator[None]:
    servers = cluster.random_servers(2)
    for server in servers:
        server.freeze()
    yield
    for server in servers:
        server.thaw()


@fault(fails_over=None, when=has_several_servers, store_outage=True, store=True, loses_history=True)
def two_servers_restarted(cluster: Cluster) -> Iterator[None]:
    """A majority loses its data."""
    for server in cluster.random_servers(2):
        server.restart()
    yield


@fault(fails_over=None, when=has_several_servers, store_outage=True, store=True, loses_history=True)
def two_servers_replaced(cluster: Cluster) -> Iterator[None]:
    servers = cluster.random_servers(2)
    for server in servers:
        server.stop()
    yield
    for server in servers:
        server.start()


FAULTS = faults(KINDS["memcached"])
