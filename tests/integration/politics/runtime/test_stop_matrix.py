"""The stop matrix: every way to run a job, by every event that can happen to it in mid-run.

The job is a plain loop that never checks its term. It must stop between two items, never run on two hosts at once, and
go on afterwards. The tests judge only the order of its ledger. CI runs the deployments, and the rest is nightly.
"""

import contextlib
import sys
from collections import Counter
from dataclasses import replace

import pytest

from tests.support.fleet import Fleet, WayIn
from tests.support.interleaving import overlaps
from tests.support.processes import running
from tests.support.servers.postgresql import PostgreSQLServer
from tests.support.servers.proxy import Proxy
from tests.support.waiting import DEADLINE, STEADY_TTL

POLITICS_RUN = "-m politics run app.py"
UVICORN = "-m uvicorn app:asgi --host 127.0.0.1 --port 0"

ASYNC_JOB = WayIn("uvicorn-async", UVICORN, lease="{name}/job")
BUCKETS = WayIn("buckets", POLITICS_RUN, parts=2)
COMMAND = WayIn("politics-lock", "-m politics lock {name} --ttl {lease} --once-per 1d -- {python} app.py")
COROUTINE = WayIn("work-while-leading", "app.py")
ISOLATED = WayIn("isolate-runs", f"{POLITICS_RUN} --isolate-runs")
SHARDS = WayIn("shards", POLITICS_RUN, lease="{name}/0")
TASK = WayIn("queued-task", "-m politics work app:tasks --grace {grace}")
WAYS_IN = [
    WayIn("politics-run", POLITICS_RUN),
    WayIn("process", "app.py"),
    WayIn("gunicorn", "-m gunicorn app:wsgi --config app.py --bind 127.0.0.1:0", lease="{name}/job"),
    WayIn("uvicorn", UVICORN, lease="{name}/job"),
    WayIn("run-while-leading", "app.py"),
    *(ASYNC_JOB, BUCKETS, COMMAND, COROUTINE, ISOLATED, SHARDS, TASK),
]

STOPPED_IN_MID_ITEM = (ASYNC_JOB, COROUTINE, COMMAND)
"""These get a cancellation or a SIGTERM, which does not wait for an item."""

depends_on_the_lease = pytest.mark.real_time(reason="a frozen host loses its lease, and cannot stop its job in time")


def for_each(ways):
    return pytest.mark.parametrize("way", ways, ids=lambda way: way.name)


def start_hosts(fleet, stores):
    """Start a host on each store URL. The first one leads, and each part that can run is running."""
    if fleet.way is TASK:
        fleet.enqueue(stores["a"])
    for host, store in stores.items():
        fleet.start(host, store)
        if host == "a":
            fleet.wait_for(fleet.ledger, "the first item")
    if fleet.way is not COMMAND:  # its standby waits for the lock before it loads the program
        fleet.wait_for(lambda: all(map(fleet.has_loaded, stores)), "the standbys")
    fleet.wait_for(lambda: len(parts_of(fleet)) >= min(fleet.way.parts, len(stores)), "every part to begin")


def hosts_for(way):
    """Return the names of a host for each part, and of a standby."""
    return "abc"[: way.parts + 1]


def parts_of(fleet):
    return {step.entry.work for step in fleet.ledger()}


def check_ledger(fleet, *, has_lost_lease=False):
    """Let the job finish, and check what its runs have done."""
    fleet.finish()
    ledger = fleet.ledger()
    # A task that is cut off runs on until it learns of its next attempt, because it may be the only one.
    if not (has_lost_lease and fleet.way is TASK):
        assert overlaps(step.entry for step in ledger) == []
    # An isolated run is killed just before its lease expires.
    if not (fleet.way in STOPPED_IN_MID_ITEM or (has_lost_lease and fleet.way is ISOLATED)):
        fleet.wait_for(lambda: "begin" not in dict(fleet.ledger()).values(), "every run to end its last item")


class Network:
    """Gives each host its own link to the store."""

    def __init__(self, server, stack):
        self.url = server.url
        self._port = server.port
        self._stack = stack
        self._links = {}

    def connect(self, hosts):
        """Return the store's URL for each host."""
        for host in hosts:
            self._links[host] = self._stack.enter_context(Proxy(self._port))
        return {host: self.url.replace(f":{self._port}", f":{self._links[host].port}") for host in hosts}

    def cut(self, hosts):
        for host in hosts:
            self._links[host].requests.clear()

    def heal(self, hosts):
        for host in hosts:
            self._links[host].cut()  # drops the requests that it has held back
            self._links[host].requests.set()


@pytest.fixture
def network(way, old_memcached):
    with contextlib.ExitStack() as stack:
        yield Network(stack.enter_context(PostgreSQLServer()) if way is TASK else old_memcached, stack)


@pytest.fixture
def fleet(tmp_path, way, network):
    with Fleet(tmp_path, way, STEADY_TTL) as fleet:
        yield fleet


@for_each(WAYS_IN)
def test_deployment(tmp_path, way, old_store):
    # The test would time out before this lease expires, so the standby must be given it.
    with Fleet(tmp_path, way, lease_seconds=2 * DEADLINE) as fleet:
        hosts = hosts_for(way)
        start_hosts(fleet, dict.fromkeys(hosts, old_store))
        fleet.stop("a")
        fleet.wait_for_work(hosts[1:], parts_of(fleet), items=5)
        check_ledger(fleet)


@pytest.mark.nightly
@depends_on_the_lease
@for_each(WAYS_IN)
def test_leader_is_cut_off(fleet, network, way):
    hosts = hosts_for(way)
    start_hosts(fleet, network.connect(hosts))
    network.cut("a")
    fleet.wait_for_work(hosts[1:], parts_of(fleet))
    fleet.let_pass(leases=1)
    check_ledger(fleet, has_lost_lease=True)


@pytest.mark.nightly
@depends_on_the_lease
@pytest.mark.parametrize("has_standby", [True, False], ids=["standby", "alone"])
@for_each(WAYS_IN)
def test_outage_outlasts_the_lease(fleet, network, way, has_standby):
    hosts = hosts_for(way) if has_standby else "a"
    start_hosts(fleet, network.connect(hosts))
    parts = parts_of(fleet)
    network.cut(hosts)
    fleet.let_pass(leases=2)
    network.heal(hosts[1:])  # first, so that a standby takes over, whatever the old leader's job is doing
    if has_standby:
        fleet.wait_for_work(hosts[1:], parts)
    network.heal("a")
    fleet.let_pass(leases=1)
    fleet.wait_for_work(hosts, parts)
    check_ledger(fleet, has_lost_lease=True)


@pytest.mark.nightly
@depends_on_the_lease
@for_each([replace(way, parts=2) if way is SHARDS else way for way in WAYS_IN])
def test_joining_host_restarts_nothing_but_the_shard_that_it_is_given(fleet, network, way):
    stores = network.connect("ab")
    start_hosts(fleet, {"a": stores["a"]})
    fleet.start("b", stores["b"])
    if way.parts > 1:
        fleet.wait_for(lambda: any(step.entry.host == "b" for step in fleet.ledger()), "b to get its part")
    fleet.let_pass(leases=2)
    runs = Counter(entry.host for entry in {step.entry for step in fleet.ledger()})
    assert runs == {"shards": {"a": 2, "b": 1}, "buckets": {"a": 1, "b": 1}}.get(way.name, {"a": 1})
    check_ledger(fleet)


@pytest.mark.nightly
@depends_on_the_lease
@for_each([way for way in WAYS_IN if way is not TASK])
def test_resign(fleet, network, way):
    start_hosts(fleet, network.connect(hosts_for(way)))
    lease = way.lease.format(name=fleet.name)
    with running(sys.executable, "-m", "politics", "resign", lease, "--store", network.url) as resign:
        fleet.let_pass(leases=2)
        check_ledger(fleet)
        assert resign.result()[0] == 0
