"""The check of a prefix covers every group under it, or says what it covers."""

from dataclasses import replace

import pytest

from election import Lock, StoreUnavailable, look
from election.record import State
from politics import Peer, Scheduler, ShardWorker, StaticQueueWorker, TokenWorker
from politics.ops.control import retire
from politics.ops.status.health_check import Status, check_problems, check_recent_runs
from politics.ops.status.polling.groups import GroupPoller
from politics.sharing.feeds.state import FeedState

GROUP = "reports/eu/daily"


def fail():
    raise OSError("disk full")


class FailingShards(ShardWorker):
    def perform(self, shard, term):
        fail()


def started(worker, *job):
    worker.start(*job)
    return worker


def scheduler(name, job):
    jobs = Scheduler(name, announce=False)
    jobs.every(10, name="daily")(job)
    return started(jobs)


KINDS = {
    "scheduled": lambda: started(TokenWorker(group=GROUP, schedule="*/10 * * * * *"), fail),
    "interval": lambda: started(TokenWorker(group=GROUP, iteration_length=10), fail),
    "scheduler": lambda: scheduler("reports/eu", fail),
    "shards": lambda: started(FailingShards(group=GROUP, shards=2)),
    "buckets": lambda: started(StaticQueueWorker(group=GROUP, buckets=2, iteration_length=10), lambda b, t: fail()),
}


@pytest.fixture
def register(fake_store):
    """A store in which `reports/weekly` is healthy."""
    TokenWorker(group="reports/weekly", iteration_length=600).start(lambda: None)
    return fake_store.link()


@pytest.fixture
def check(register, fake_clock):
    def run(name, *peers):
        fake_clock.advance(60)
        poller = GroupPoller(register, "", [name], lambda: list(peers), strict=True, asks_leaders=False)
        rows = poller.poll()
        return check_problems(rows)[0], [row.group for row in rows], poller.coverage

    return run


def member(group, register):
    return Peer(group, "id", "web1", 7, register.identity())


@pytest.mark.parametrize("kind", KINDS)
def test_failing_group_of_any_kind_is_critical(kind, check):
    KINDS[kind]()
    assert check("reports") == (Status.CRITICAL, [GROUP, "reports/weekly"], "")


def test_stopped_group_counts_until_it_is_forgotten(check, register):
    worker = started(TokenWorker(group=GROUP, iteration_length=10), lambda: None)
    assert check("reports")[0] is Status.OK
    worker.stop()
    assert check("reports")[0] is Status.CRITICAL
    retire(register, GROUP, look(register, GROUP).fence)
    assert check("reports") == (Status.OK, ["reports/weekly"], "")


def write_feed_without_feeder(register, state, name=GROUP, lease_state=State.OPEN):
    with Lock(name):
        record = look(register, name)
    record = replace(record, state=lease_state, note=state.encode("localhost:1"))
    register.swap(name, record.encode(), register.read(name).version)


def test_finished_feed_does_not_count(check, register):
    """It never runs again, so it would fail `--ran-within`."""
    write_feed_without_feeder(register, FeedState(complete=True))
    assert check("reports") == (Status.OK, ["reports/weekly"], "")


@pytest.mark.parametrize("lease_state", [State.OPEN, State.HELD], ids=["released", "feeder killed afterwards"])
def test_dead_letters_are_a_warning_until_their_feed_is_forgotten(lease_state, check, register, fake_clock):
    write_feed_without_feeder(register, FeedState(complete=True, dead_letters=2), lease_state=lease_state)
    write_feed_without_feeder(register, FeedState(complete=True), "reports/later")
    assert check("reports") == (Status.WARNING, [GROUP, "reports/weekly"], "")
    retire(register, GROUP, look(register, GROUP).fence)
    assert check("reports") == (Status.OK, ["reports/weekly"], "")


def test_old_dead_letters_are_a_warning_in_a_check_without_names(fake_store, fake_clock):
    register = fake_store.link()
    write_feed_without_feeder(register, FeedState(complete=True, dead_letters=2))
    fake_clock.advance(20 * 24 * 3600)
    status, text = check_problems(GroupPoller(register, "", [], list, strict=True).poll())
    assert status is Status.WARNING
    assert "2 dead letters" in text


def test_feed_that_was_left_unfinished_is_critical(check, register):
    write_feed_without_feeder(register, FeedState())
    assert check("reports") == (Status.CRITICAL, [GROUP, "reports/weekly"], "")


@pytest.mark.parametrize("lease_state", [State.OPEN, State.HELD], ids=["released", "feeder killed afterwards"])
def test_last_finished_feed_stands_for_a_prefix_that_has_nothing_else(lease_state, check, register, fake_clock):
    for name in ("imports/wednesday", "imports/thursday"):
        write_feed_without_feeder(register, FeedState(complete=True), name, lease_state)
        fake_clock.advance(1)
    with Lock("imports/cleanup"):
        pass
    assert check("imports") == (Status.OK, ["imports/thursday"], "")
    assert check("imports/thursday")[0] is Status.CRITICAL
    assert check("improts")[0] is Status.CRITICAL


def test_finished_feed_proves_no_recent_run(register):
    write_feed_without_feeder(register, FeedState(complete=True), "imports/monday")
    rows = GroupPoller(register, "", ["imports"], list, strict=True).poll()
    status, text = check_recent_runs(rows, 3600)
    assert status is Status.UNKNOWN
    assert "finished" in text


@pytest.mark.parametrize("state", [FeedState(), FeedState(complete="OSError")], ids=["abandoned", "failed"])
def test_finished_feed_does_not_excuse_an_unfinished_one(state, check, register):
    write_feed_without_feeder(register, state, "imports/monday")
    write_feed_without_feeder(register, FeedState(complete=True), "imports/tuesday")
    assert check("imports") == (Status.CRITICAL, ["imports/monday"], "")


def test_finished_feed_does_not_stand_beside_a_worker_that_has_no_record_yet(check, register):
    write_feed_without_feeder(register, FeedState(complete=True), "imports/monday")
    assert check("imports", member("imports/daily", register))[1] == ["imports/daily"]


def test_forgotten_feed_does_not_stand_for_its_prefix(check, register):
    write_feed_without_feeder(register, FeedState(complete=True), "imports/monday")
    retire(register, "imports/monday", look(register, "imports/monday").fence)
    assert check("imports") == (Status.CRITICAL, ["imports"], "")


def test_locks_similar_names_and_other_deployments_do_not_count(check, register):
    TokenWorker(group="reports2/daily", iteration_length=10).start(fail)
    stranger = replace(member(GROUP, register), store="another")
    with Lock("reports/free"):
        pass
    with Lock("reports/held"):
        assert check("reports", stranger) == (Status.OK, ["reports/weekly"], "")


def time_out():
    raise StoreUnavailable("timed out")


@pytest.mark.parametrize("names", [lambda: None, time_out], ids=["cannot list", "times out"])
def test_scheduler_covers_the_live_workers_under_it_without_a_listing(check, register, names):
    scheduler("reports", lambda: None)
    KINDS["interval"]()
    register.names = names
    status, groups, coverage = check("reports", member(GROUP, register))
    assert (status, groups) == (Status.CRITICAL, ["reports/daily", GROUP])
    assert "stopped workers" in coverage


def test_name_of_a_group_means_only_that_group_and_says_so(check, register):
    TokenWorker(group="reports", iteration_length=600).start(lambda: None)
    status, groups, coverage = check("reports", member("reports/weekly", register))
    assert (status, groups) == (Status.OK, ["reports"])
    assert "groups under reports" in coverage


def test_store_that_cannot_list_says_so(check, register):
    register.names = lambda: None
    status, groups, coverage = check("reports", member("reports/weekly", register))
    assert (status, groups) == (Status.OK, ["reports/weekly"])
    assert "cannot list" in coverage
