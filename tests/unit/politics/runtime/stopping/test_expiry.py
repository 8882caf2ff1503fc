"""The half lease that a job has to stop: who waits for it, and what happens in it. The workers are embedded."""

import itertools
import uuid
from types import SimpleNamespace

import pytest

from election import LeasePolicy
from election.record import decode
from politics import Group, LeadershipLost, Scheduler, ShardWorker, StaticQueueWorker, TokenWorker
from politics.runtime.stopping.time_limits import Expiry

HOUR = 3600


class Hosts:
    """Starts workers whose job takes `steps` steps of `step_seconds`, and never checks its term."""

    def __init__(self, clock, store):
        self.clock = clock
        self.store = store
        self.group = uuid.uuid4().hex
        self.steps = 1000
        self.step_seconds = 1
        self.starts = []
        self.ends = []
        self.finished = 0

    def job(self):
        self.starts.append(self.clock.now())
        try:
            for _ in range(self.steps):
                self.clock.advance(self.step_seconds)
            self.finished += 1
        finally:
            self.ends.append(self.clock.now())

    def start(self, kind="worker", **options):
        if kind == "scheduler":
            worker = Scheduler(self.group, **options)
            worker.every(60, name="job")(self.job)
            worker.start()
        elif kind == "shards":
            perform = staticmethod(lambda _shard, _term: self.job())
            worker = type(self.group, (ShardWorker,), {"perform": perform})(group=self.group, **{"shards": 1} | options)
            worker.start()
        elif kind == "buckets":
            worker = StaticQueueWorker(group=self.group, buckets=1, iteration_length=HOUR, **options)
            worker.start(lambda _bucket, _term: self.job())
        else:
            worker = TokenWorker(group=self.group, **{"iteration_length": HOUR} | options)
            worker.start(self.job)
        self.clock.advance(0.1)
        return worker

    def wait_for_starts(self, count, step=0.25):
        for _ in itertools.takewhile(lambda _: len(self.starts) < count, range(400)):
            self.clock.advance(step)
        assert len(self.starts) >= count

    def leader_and_standby(self, kind="worker", **options):
        leader = self.start(kind, **options)
        self.wait_for_starts(1)
        self.start(kind, **options)
        self.clock.advance(1)
        return leader

    def stated_ttl(self):
        return decode(self.group, self.store.cells[self.group].data).ttl


@pytest.fixture
def hosts(fake_clock, fake_store):
    hosts = Hosts(fake_clock, fake_store)
    yield hosts
    hosts.step_seconds = 0


KINDS = ["worker", "scheduler", "shards", "buckets"]


def test_record_states_the_longer_ttl_only_during_a_run(hosts):
    hosts.steps = 5
    hosts.start(sticky=True, iteration_length=20)
    stated = []
    for seconds in (1, 10, 10, 10):
        hosts.clock.advance(seconds)
        stated.append(hosts.stated_ttl())
    assert stated == [15, 10, 15, 10]


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize("step_seconds", [0.5, 4.5])
def test_job_of_a_cut_off_leader_ends_before_its_rerun(hosts, kind, step_seconds):
    hosts.step_seconds = step_seconds
    hosts.store.cut(hosts.leader_and_standby(kind))
    hosts.wait_for_starts(2)
    (end,) = hosts.ends
    assert end < hosts.starts[1]


@pytest.mark.parametrize("kind", KINDS)
def test_shutdown_keeps_the_lease_until_the_job_returns(hosts, kind):
    hosts.steps, hosts.step_seconds = 1, 50
    hosts.leader_and_standby(kind, grace=1).stop()
    hosts.clock.advance(45)
    assert (len(hosts.starts), hosts.ends) == (1, [])
    hosts.clock.advance(10)
    assert hosts.ends


@pytest.mark.parametrize("kind", KINDS)
def test_stop_waits_for_the_item_of_a_loop_that_outlasts_grace(hosts, kind):
    hosts.leader_and_standby(kind, grace=3).stop()
    assert (len(hosts.ends), hosts.finished) == (1, 0)


def test_job_that_outlasts_a_shutdown_is_still_stopped_when_its_lease_expires(hosts):
    leader = hosts.leader_and_standby("scheduler", grace=1)
    leader.stop()
    hosts.store.cut(leader)
    hosts.wait_for_starts(2)
    assert hosts.ends[0] < hosts.starts[1]


def test_shard_that_ignores_a_handover_is_stopped_before_it_moves(hosts):
    hosts.step_seconds = 3
    hosts.start("shards", shards=2)
    hosts.wait_for_starts(2)
    hosts.start("shards", shards=2)
    hosts.wait_for_starts(3)
    (end,) = hosts.ends
    assert end <= hosts.starts[2] < end + 2


def test_lone_worker_waits_only_one_lease_for_its_own_record(hosts):
    hosts.start()
    hosts.clock.advance(5)
    hosts.store.cut()
    hosts.clock.advance(20)
    hosts.store.heal()
    healed_at = hosts.clock.now()
    hosts.wait_for_starts(2)
    assert hosts.starts[1] - healed_at < 12


@pytest.mark.parametrize("kind", ["worker", "buckets"])
def test_job_that_is_never_rerun_finishes_without_its_lease(hosts, kind):
    hosts.steps = 60
    hosts.store.cut(hosts.leader_and_standby(kind, on_failover="skip"))
    hosts.clock.advance(70)
    assert (len(hosts.starts), hosts.finished) == (1, 1)


def test_job_that_is_never_rerun_ends_before_the_next_iteration(hosts):
    hosts.store.cut(hosts.leader_and_standby(on_failover="skip", iteration_length=60))
    hosts.wait_for_starts(2)
    assert hosts.starts[0] + 50 < hosts.ends[0] < hosts.starts[1]


@pytest.mark.timeout(600)  # each poll of this hour switches threads, which a busy host makes slow
def test_longest_lease_takes_the_time_to_stop_from_its_own_end(hosts):
    hosts.step_seconds = 1500
    hosts.store.cut(hosts.leader_and_standby(lease_ttl=HOUR, iteration_length=24 * HOUR))
    assert hosts.stated_ttl() == HOUR
    hosts.wait_for_starts(2, step=60)
    assert hosts.ends[0] < hosts.starts[1]


def test_canceled_job_is_stopped_once_its_lease_is_released(hosts):
    hosts.start(grace=2)
    Group(hosts.group).cancel()
    hosts.clock.advance(12)
    assert len(hosts.ends) == 1


def test_embedded_job_that_cannot_be_stopped_is_reported_with_its_line(hosts, own_log):
    hosts.step_seconds = 40
    hosts.store.cut(hosts.start())
    hosts.clock.advance(30)
    (error,) = [record.getMessage() for record in own_log.records if "lease_ttl" in record.getMessage()]
    assert "self.clock.advance(self.step_seconds)" in error
    assert "overlap" in error


@pytest.mark.parametrize("ttl", [0.1, 10, 2400, 3000, HOUR])
def test_steps_end_before_any_challenger_may_start(ttl):
    policy = LeasePolicy(ttl)
    expiry = Expiry.of_run(print, policy)
    asked_at = policy.trusted - expiry.head_start
    stop = expiry.stop(asked_at, expires_at=policy.trusted, not_before=0)
    assert stop.loops_at == pytest.approx(asked_at)
    assert stop.ends_at - asked_at == pytest.approx(ttl / 2, rel=0.02)
    assert stop.ends_at / (1 - policy.drift) <= min(1.5 * ttl, HOUR) + 1e-9


def test_job_that_is_asked_late_gets_no_more_time():
    expiry = Expiry.of_run(print, LeasePolicy(10))
    on_time, late = (expiry.stop(now, expires_at=100, not_before=0) for now in (100, 104))
    assert (late.inner_loops_at, late.ends_at) == pytest.approx((on_time.inner_loops_at, on_time.ends_at))


# The same sequence, for other reasons than an expiry.


@pytest.mark.parametrize("kind", KINDS)
def test_time_limit_stops_the_loop_and_abandons_nothing(hosts, kind, own_log):
    hosts.step_seconds = 2
    hosts.start(kind, time_limit=5, grace=4)
    hosts.wait_for_starts(1)
    hosts.clock.advance(15)
    assert hosts.ends[0] - hosts.starts[0] == pytest.approx(10)
    assert not any("still running" in record.getMessage() for record in own_log.records)


def test_shard_keeps_its_lease_for_an_item_that_outlasts_every_grace(hosts, own_log):
    hosts.step_seconds = 20
    hosts.start("shards", shards=2, grace=1)
    hosts.wait_for_starts(2)
    hosts.start("shards", shards=2, grace=1)
    hosts.wait_for_starts(3)
    assert hosts.ends == [pytest.approx(hosts.starts[0] + 20, abs=1)]
    assert hosts.ends[0] <= hosts.starts[2]
    errors = [record.getMessage() for record in own_log.records if record.levelname == "ERROR"]
    assert ["keeps its shard" in error for error in errors] == [True]


def test_stop_that_cannot_wait_still_stops_the_loop(hosts):
    def stop_when_overdue(event):
        if event.kind == "slot_overdue":
            worker.stop()

    worker = hosts.start(grace=3, iteration_length=5, on_event=stop_when_overdue)
    hosts.clock.advance(15)
    assert (len(hosts.ends), hosts.finished, worker.running) == (1, 0, False)


def test_loop_that_begins_after_stop_has_returned_ends_between_two_items(hosts):
    steps = []

    def job():
        hosts.clock.advance(20)
        for order in range(100):
            for line in range(3):
                hosts.clock.advance(1)
                steps.append((order, line))

    hosts.job = job
    worker = hosts.start(grace=2)
    worker.stop()
    hosts.clock.advance(30)
    assert steps == [(0, 0), (0, 1), (0, 2)]
    assert not worker.running


def test_failure_of_one_shard_stops_the_others_between_two_items(hosts):
    class Shards(ShardWorker):
        group, shards, grace = hosts.group, 2, 3

        def perform(self, shard, term):
            if shard:
                hosts.job()
            hosts.clock.advance(2)
            raise SystemExit(1)

    worker = Shards()
    worker.start()
    hosts.wait_for_starts(1)
    while worker.running:
        hosts.clock.advance(0.1)
    assert (len(hosts.ends), hosts.finished) == (1, 0)


def test_job_that_is_never_rerun_finishes_after_its_worker_was_stopped(hosts):
    hosts.steps = 30
    hosts.start(on_failover="skip", grace=1).stop()
    hosts.clock.advance(40)
    assert hosts.finished == 1


def test_job_that_checks_its_term_rolls_back_too(hosts):
    steps = []
    database = SimpleNamespace(rollback=lambda: steps.append("rolled back"))

    def credit(term):
        try:
            for _ in range(100):
                term.check()
                hosts.clock.advance(1)
        except Exception:  # noqa: BLE001
            database.rollback()
            steps.append("marked as failed")

    def job(term):
        try:
            credit(term)
        except LeadershipLost:
            steps.append("stopped")
        steps.append("summary")

    hosts.job = job
    hosts.start().stop()
    assert steps == ["rolled back", "stopped", "summary"]
