"""Members that disagree on their schedule or `lease_ttl` warn, and `politics doctor` lists them."""

import contextlib
import uuid

import pytest

from politics import Peer, Scheduler, TokenWorker
from politics.ops.doctor.findings import Level, check_peers
from politics.peers.membership import Membership
from politics.peers.peer import disagreements, parse
from politics.peers.timing import Timing, timing_of
from tests.support.waiting import until


class Idle(TokenWorker):
    def perform(self):
        pass


def worker(name, store, **options):
    return Idle(group=name, store=store, **options)


def scheduler(name, store, seconds=3600, **options):
    jobs = Scheduler(name, store=store, **options)
    jobs.every(seconds, name="bill")(lambda: None)
    return jobs


def member(host, timing):
    return parse(Peer("billing", host, host, 1, timing=timing).properties())


@pytest.mark.parametrize(
    ("make", "old", "new", "setting", "multicast"),
    [
        (worker, {"schedule": "0 5 * * *"}, {"schedule": "0 3 * * *"}, "schedule", True),
        (worker, {"iteration_length": 60}, {"iteration_length": 30}, "schedule", False),
        (scheduler, {}, {"seconds": 60}, "schedule", True),
        (scheduler, {"lease_ttl": 4}, {}, "lease_ttl", False),
    ],
)
def test_members_that_disagree_warn(memcached, monkeypatch, caplog, make, old, new, setting, multicast):
    monkeypatch.setenv("POLITICS_HEARTBEAT", "0.2")
    if not multicast:
        monkeypatch.setattr(Membership, "uses_mdns", False)
        monkeypatch.setattr("politics.peers.membership.real_threads", object)
    name = uuid.uuid4().hex
    with contextlib.ExitStack() as stack:
        for options in (old, new):
            stack.enter_context(make(name, f"{memcached.url}?timeout=5", **options))
        warnings = until(lambda: [log for log in caplog.records if "disagree" in log.message and name in log.message])
    assert {(log.levelname, log.args[1]) for log in warnings} == {("WARNING", setting)}


def test_members_that_agree_or_announce_nothing_are_not_reported():
    timing = timing_of("every 60 s", 10)
    assert disagreements([member("web1", timing), member("web2", timing), member("web3", Timing())]) == {}


def test_long_schedules_are_still_told_apart_and_unprintable_ones_are_ignored():
    long = [member("web1", timing_of("0 3 * * * " * 50 + ending, 10)) for ending in ("a", "b\t")]
    assert disagreements(long).keys() == {"schedule"}
    assert member("web1", Timing("\x1b[2J", "10 s")).timing == Timing("", "10 s")


def test_doctor_names_the_processes_on_each_side():
    peers = [member("web1", timing_of("'0 5 * * *'", 10)), member("web2", timing_of("'0 3 * * *'", 10))]
    (finding,) = (finding for finding in check_peers(peers, {}) if finding.level is not Level.FINE)
    assert "'0 5 * * *' on web1:1" in finding.text
    assert "'0 3 * * *' on web2:1" in finding.text
