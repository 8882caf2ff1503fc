"""A group without a schedule loses its record, and a process that has just started wins the next election."""

from collections.abc import Iterator
from dataclasses import replace

import pytest

from election import LeasePolicy, look
from election.record import Record, State
from election.rules import View
from election.term import metadata_at
from election.testing import FakeClock
from politics import ElectionError, Group, Retry, StaticQueueWorker, TokenWorker
from politics.sharing.agenda import ItemAgenda
from politics.testing import Rehearsal
from politics.worker.cron.agenda import TickAgenda
from politics.worker.cron.policy import TickPolicy
from politics.worker.cron.schedule import Every
from politics.worker.record.slots import Slot, should_restore

GROUP = "report"
DAY = 300


class Spare(TokenWorker):
    """A survivor that cannot win the election."""

    def eligible(self):
        return False


class Hosts:
    """Starts the workers, and keeps each run's iteration and the second at which it began."""

    def __init__(self, test):
        self.clock = test.clock
        self.store = test.store
        self.zero = test.clock.now()
        self.runs = []

    def start(self, job=lambda _term: None, kind=TokenWorker, **settings):
        def run(term):
            self.runs.append((term.iteration, self.second()))
            job(term)

        if "schedule" not in settings:
            settings["iteration_length"] = DAY
        worker = kind(group=GROUP, **settings)
        worker.start(run)
        return worker

    def second(self):
        return round(self.clock.now() - self.zero)

    def until(self, second):
        self.clock.advance(self.zero + second - self.clock.now())

    def reboot(self, worker):
        """Lose the store together with this worker."""
        self.clock.pause(worker)
        self.store.restart()

    def record(self):
        return look(self.store.link(), GROUP)

    def iterations(self):
        return [iteration for iteration, _second in self.runs]


@pytest.fixture
def hosts() -> Iterator[Hosts]:
    with Rehearsal() as test:
        yield Hosts(test)


def fail(_term):
    raise ValueError("the bank is busy")


@pytest.mark.parametrize("sticky", [False, True])
@pytest.mark.parametrize("on_failover", ["rerun", "skip"])
def test_next_run_keeps_its_number_and_its_time(hosts, on_failover, sticky):
    leader = hosts.start(on_failover=on_failover, sticky=sticky)
    hosts.start(kind=Spare)
    hosts.until(40)
    hosts.reboot(leader)
    hosts.start(on_failover=on_failover, sticky=sticky)
    hosts.until(DAY + 30)
    assert hosts.runs == [(1, 0), (2, pytest.approx(DAY + 1, abs=1))]


def test_pending_retry_and_failure_count_survive(hosts):
    retry = Retry(retries=1, backoff=200, max_backoff=200)
    leader = hosts.start(fail, on_error=retry)
    hosts.start(kind=Spare)
    hosts.until(40)
    hosts.reboot(leader)
    hosts.start(fail, on_error=retry)
    hosts.until(80)
    assert (hosts.iterations(), hosts.record().note["failures"]) == ([1], 1)
    hosts.until(DAY - 10)
    assert (hosts.iterations(), hosts.record().note["failures"]) == ([1, 1], 2)


@pytest.mark.parametrize(("on_failover", "iterations"), [("rerun", [1, 1]), ("skip", [1])])
def test_end_that_was_never_recorded_is_restored_as_running(hosts, on_failover, iterations):
    former = hosts.start(lambda term: term.lost.wait(60), on_failover=on_failover)
    hosts.until(5)
    hosts.store.cut()
    hosts.until(20)
    hosts.store.restart()
    hosts.store.heal()
    hosts.until(25)
    hosts.clock.pause(former)
    assert hosts.record().note["work"] == "running"
    hosts.start(on_failover=on_failover)
    hosts.until(60)
    assert hosts.iterations() == iterations


@pytest.mark.parametrize(
    ("when", "iterations"), [("acted on", [1]), ("seen", [1]), ("unseen", [1, 1]), ("after the loss", [1])]
)
def test_cancel_holds_unless_it_is_lost_before_a_worker_has_seen_it(hosts, when, iterations):
    leader = hosts.start(lambda term: term.lost.wait(200))
    hosts.start(kind=Spare)
    hosts.until(20)
    if when == "acted on":
        Group(GROUP).cancel()
    hosts.until(30)
    hosts.clock.pause(leader)
    if when == "seen":
        Group(GROUP).cancel()
    hosts.until(33)
    if when == "unseen":
        Group(GROUP).cancel()
    hosts.store.restart()
    hosts.start()
    hosts.until(37)
    if when == "after the loss":
        Group(GROUP).cancel()
    hosts.until(100)
    assert hosts.iterations() == iterations


def test_trigger_is_rejected_until_a_restored_iteration_has_a_leader(hosts):
    leader = hosts.start(on_failover="skip")
    hosts.start(kind=Spare)
    hosts.until(20)
    hosts.reboot(leader)
    hosts.start(on_failover="skip")
    hosts.until(25)
    assert (hosts.record().state, hosts.record().note["slot"]) == (State.VACANT, 1)
    with pytest.raises(ElectionError, match="no leader yet"):
        Group(GROUP).trigger()
    hosts.until(40)
    Group(GROUP).trigger()
    hosts.until(45)
    assert hosts.iterations() == [1, 2]


def test_survivor_does_not_take_a_new_first_iteration_for_its_own(hosts):
    leader = hosts.start()
    survivor = hosts.start(kind=Spare)
    hosts.until(DAY - 5)  # too late to restore the iteration
    hosts.reboot(leader)
    successor = hosts.start()
    hosts.until(DAY + 60)
    survivor.eligible = lambda: True
    successor.stop()
    hosts.until(2 * DAY - 20)
    assert (hosts.iterations(), hosts.record().state) == ([1, 1], State.HELD)


def test_iteration_is_not_restored_once_the_group_has_a_schedule(hosts):
    first = hosts.start()
    hosts.start(kind=Spare)
    hosts.until(10)
    first.stop()
    scheduled = hosts.start(schedule="0 3 * * *")
    hosts.until(30)
    hosts.reboot(scheduled)
    hosts.start(schedule="0 3 * * *")
    hosts.until(35)
    assert (hosts.record().state, hosts.record().note) == (State.VACANT, {})


KNOWN = Slot(7, ends=100.0, done=True)
EARLIER = replace(KNOWN, number=6)


@pytest.mark.parametrize(
    ("note", "now", "expected"),
    [
        ({}, 0.0, True),
        ({}, 95.0, False),
        (EARLIER.note(0.0), 0.0, True),
        (EARLIER.note(95.0), 95.0, True),
        (EARLIER.note(0.0), 100.0, False),
        (replace(KNOWN, done=False).note(0.0), 0.0, True),
        (KNOWN.note(0.0), 0.0, False),
        (replace(KNOWN, number=8, done=False).note(0.0), 0.0, False),
        ({"tick": 1_800_000_000_000}, 0.0, False),
    ],
)
def test_only_a_current_slot_replaces_an_empty_note_or_an_earlier_slot(note, now, expected):
    assert should_restore(KNOWN, note, now, wait=10.0) is expected


class Buckets:
    """Starts workers that share one bucket, and keeps the second at which each run of it began."""

    def __init__(self, hosts, seconds, **settings):
        self.hosts = hosts
        self.seconds = seconds
        self.settings = settings or {"iteration_length": DAY}
        self.starts = []

    def job(self, _bucket, term):
        self.starts.append(self.hosts.second())
        term.lost.wait(self.seconds)
        term.check()

    def start(self):
        worker = StaticQueueWorker(group=GROUP, buckets=1, **self.settings)
        worker.start(self.job)
        return worker

    def lose_the_record_at(self, second):
        """Lose the store and the leader. A survivor polls the new store, and a new process wins."""
        leader = self.start()
        self.hosts.until(5)
        survivor = self.start()
        self.hosts.until(second)
        self.hosts.reboot(leader)
        self.start()
        self.hosts.until(second + 4)
        self.hosts.clock.pause(survivor)


def test_running_round_is_not_restored(hosts):
    Buckets(hosts, seconds=200).lose_the_record_at(40)
    assert (hosts.record().state, hosts.record().note) == (State.VACANT, {})


def test_finished_round_is_restored_and_the_next_is_on_time(hosts):
    buckets = Buckets(hosts, seconds=1)
    buckets.lose_the_record_at(40)
    hosts.until(DAY + 40)
    assert buckets.starts == [0, pytest.approx(DAY + 1, abs=1)]


@pytest.mark.parametrize(
    ("settings", "start"), [({}, 79), ({"schedule": "0 3 1 1 *"}, 74)], ids=["iterations", "schedule"]
)
def test_round_soon_after_a_lost_record_waits_once_for_the_lost_sessions(hosts, settings, start):
    buckets = Buckets(hosts, seconds=1, **settings)
    buckets.lose_the_record_at(40)
    hosts.until(53)
    assert "wait" in hosts.record().note
    Group(GROUP).trigger()
    hosts.until(120)
    assert buckets.starts[-1] == pytest.approx(start, abs=2)


def test_later_tick_on_a_new_store_does_not_wait_for_lost_sessions(hosts):
    hosts.until(30)
    hosts.store.restart()
    buckets = Buckets(hosts, seconds=1, schedule="*/2 * * * *")
    buckets.start()
    hosts.until(150)
    assert buckets.starts == [120]


def test_schedule_that_rules_out_a_lost_leader_writes_no_wait():
    clock = FakeClock()
    ticks = TickAgenda(TickPolicy(GROUP, Every(3600)), LeasePolicy(10.0), clock, remembers=lambda _seconds: True)
    agenda = ItemAgenda(
        ticks, 1, lambda: "", clock=clock, session_timeout=20.0, remembers=lambda: False, on_leader=lambda _info: None
    )
    view = View().see(Record(0, "me", 1, 10_000, State.VACANT), "version", clock.now())
    agenda.learn(view, "me")
    assert "wait" not in metadata_at(agenda.take(view).note, clock.now())
