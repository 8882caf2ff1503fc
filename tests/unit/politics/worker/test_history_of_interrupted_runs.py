"""A run that is cut short has exactly one entry in the history, whatever happens to its process and to the store."""

import pytest

from election import StoreUnavailable, ask_to_resign
from politics import Group, Scheduler, TokenWorker, run_history
from politics.ops.status.polling.groups import GroupPoller
from politics.ops.status.wording import last_run

NAME = "shop/bill"
SCHEDULE = "2 0 * * *"
TICK_SECONDS = 120
OUTAGE_SECONDS = 30
RECOVERY_SECONDS = 30


class Deployment:
    """Starts the processes of a nightly job, which runs until it is asked to stop."""

    def __init__(self, kind, clock):
        self.kind = kind
        self.clock = clock
        self.terms = []

    def work(self, term):
        term.lost.wait()
        term.check()

    def start(self, on_failover="skip", store=None):
        def bill(term):
            self.terms.append(term)
            self.work(term)

        if self.kind == "scheduler":
            worker = Scheduler("shop", grace=1, store=store)
            worker.cron(SCHEDULE, on_failover=on_failover)(bill)
            worker.start()
        else:
            worker = TokenWorker(group=NAME, schedule=SCHEDULE, on_failover=on_failover, grace=1, store=store)
            worker.start(bill)
        return worker

    def start_and_wait_for_the_run(self, **options):
        worker = self.start(**options)
        self.clock.advance(TICK_SECONDS + 5)
        return worker

    def outcomes(self):
        """Return the outcomes in the history, oldest first, after checking that they belong to the job's calls."""
        runs = run_history(NAME)[::-1]
        assert [(run.tick, run.fence) for run in runs] == [(term.tick, term.fence) for term in self.terms]
        return [run.outcome for run in runs]


@pytest.fixture(params=["scheduler", "worker"])
def deployment(request, fake_clock):
    return Deployment(request.param, fake_clock)


def keep_running(_store):
    pass


def restart_with_data(store):
    store.restore(dict(store.cells))


def restart_empty(store):
    store.restart()


@pytest.mark.parametrize("has_standby", [False, True], ids=["replacement", "standby"])
def test_tick_that_dies_with_the_stores_host_is_listed(deployment, fake_clock, fake_store, has_standby):
    leader = deployment.start_and_wait_for_the_run()
    if has_standby:
        deployment.start()
        fake_clock.advance(1)
    fake_clock.pause(leader)
    restart_with_data(fake_store)
    if not has_standby:
        deployment.start()
    fake_clock.advance(RECOVERY_SECONDS)
    assert deployment.outcomes() == ["interrupted"]


@pytest.mark.parametrize("event", [keep_running, restart_with_data, restart_empty])
def test_tick_that_an_outage_stops_is_listed_by_the_only_process(deployment, fake_clock, fake_store, event):
    deployment.start_and_wait_for_the_run()
    fake_store.cut()
    fake_clock.advance(OUTAGE_SECONDS)
    event(fake_store)
    fake_store.heal()
    fake_clock.advance(RECOVERY_SECONDS)
    assert deployment.outcomes() == ["interrupted"]


def test_tick_is_listed_after_the_store_has_only_refused_writes(deployment, fake_clock, fake_store):
    def refuse_writes(method):
        if method.startswith("swap"):
            raise StoreUnavailable("the disk is full")

    link = fake_store.link()
    deployment.start_and_wait_for_the_run(store=link)
    link.before = refuse_writes
    fake_clock.advance(OUTAGE_SECONDS)
    link.before = lambda _method: None
    fake_clock.advance(RECOVERY_SECONDS)
    assert deployment.outcomes() == ["interrupted"]


@pytest.mark.parametrize("outcome", ["interrupted", "done"])
@pytest.mark.parametrize("event", ["with its data", "empty", "from a snapshot"])
def test_run_is_listed_once_if_a_standby_takes_over_after_a_restart(deployment, fake_clock, fake_store, event, outcome):
    if outcome == "done":
        deployment.work = lambda _term: fake_clock.advance(20)
    leader = deployment.start()
    fake_clock.advance(TICK_SECONDS - 30)
    snapshot = dict(fake_store.cells)
    fake_clock.advance(35)
    deployment.start()
    fake_clock.advance(1)

    fake_store.cut()
    fake_clock.advance(OUTAGE_SECONDS)
    fake_store.restore({"with its data": dict(fake_store.cells), "empty": {}, "from a snapshot": snapshot}[event])
    fake_store.heal()
    fake_store.cut(leader)  # so that the standby wins
    fake_clock.advance(RECOVERY_SECONDS)
    fake_store.heal()
    fake_clock.advance(RECOVERY_SECONDS)
    assert deployment.outcomes() == [outcome]


def test_backfill_that_dies_with_the_stores_host_is_listed(deployment, fake_clock, fake_store):
    leader = deployment.start()
    fake_clock.advance(TICK_SECONDS - 30.123)
    Group(NAME).trigger(fake_clock.date.replace(year=2029))
    fake_clock.advance(5)
    fake_clock.pause(leader)
    restart_with_data(fake_store)
    deployment.start()
    fake_clock.advance(15)
    assert deployment.outcomes() == ["interrupted"]


def test_finished_run_in_an_old_snapshot_is_not_listed_as_interrupted(deployment, fake_clock, fake_store):
    deployment.work = lambda _term: fake_clock.advance(20)
    leader = deployment.start_and_wait_for_the_run()
    snapshot = dict(fake_store.cells)
    fake_clock.advance(20)
    Group(NAME).trigger()
    fake_clock.advance(2)
    deployment.start()
    fake_clock.advance(2)
    fake_clock.pause(leader)
    fake_store.restore(snapshot)
    fake_clock.advance(RECOVERY_SECONDS)
    finished, _interrupted = deployment.terms
    assert finished.tick not in [run.tick for run in run_history(NAME) if run.outcome == "interrupted"]


def test_tick_that_was_listed_before_a_restart_is_not_listed_again(deployment, fake_clock, fake_store):
    deployment.start_and_wait_for_the_run().stop()
    restart_with_data(fake_store)
    deployment.start()
    fake_clock.advance(RECOVERY_SECONDS)
    assert deployment.outcomes() == ["interrupted"]
    assert "died" not in run_history(NAME)[0].error


@pytest.mark.parametrize("checks_the_term", [False, True], ids=["abandoned", "stopped"])
def test_each_run_that_a_deployment_cuts_short_is_listed_once(deployment, fake_clock, checks_the_term):
    if not checks_the_term:
        deployment.work = lambda _term: fake_clock.advance(3600)
    worker = deployment.start_and_wait_for_the_run(on_failover="rerun")
    for _ in range(3):
        worker.stop()
        fake_clock.pause(worker)  # its process exits
        worker = deployment.start(on_failover="rerun")
        fake_clock.advance(RECOVERY_SECONDS)
    deployment.work = lambda _term: None
    worker.stop()
    fake_clock.pause(worker)
    deployment.start(on_failover="rerun")
    fake_clock.advance(RECOVERY_SECONDS)
    assert deployment.outcomes() == ["interrupted"] * 4 + ["done"]


@pytest.mark.parametrize("on_failover", ["skip", "rerun"])
@pytest.mark.parametrize("restart", [restart_with_data, restart_empty])
def test_standby_lists_the_run_that_died_with_the_store(deployment, fake_clock, fake_store, restart, on_failover):
    leader = deployment.start_and_wait_for_the_run(on_failover=on_failover)
    deployment.start(on_failover=on_failover)
    fake_clock.advance(5)
    deployment.work = lambda _term: None
    fake_clock.pause(leader)
    restart(fake_store)
    fake_clock.advance(RECOVERY_SECONDS)
    assert deployment.outcomes() == ["interrupted", "done"][: len(deployment.terms)]
    assert "restarted" in run_history(NAME)[-1].error


@pytest.mark.parametrize("has_standby", [False, True], ids=["alone", "standby"])
@pytest.mark.parametrize("seconds", [0, 0.5, 2, 10])
def test_canceled_run_is_not_called_interrupted_after_a_restart(
    deployment, fake_clock, fake_store, has_standby, seconds
):
    deployment.start_and_wait_for_the_run(on_failover="rerun")
    if has_standby:
        deployment.start(on_failover="rerun")
    fake_clock.advance(5)
    Group(NAME).cancel()
    while not deployment.terms[0].lost.is_set():
        fake_clock.advance(0.1)
    fake_clock.advance(seconds)
    fake_store.restart()
    fake_clock.advance(RECOVERY_SECONDS)
    poller = GroupPoller(fake_store.link(), "", [NAME], list)
    (row,) = poller.for_screen(poller.poll())
    assert (last_run(row).outcome, len(deployment.terms)) == ("canceled", 1)


def test_only_a_lost_lease_is_listed_as_lost_leadership(deployment, fake_clock, fake_store):
    worker = deployment.start_and_wait_for_the_run(on_failover="rerun")
    fake_store.cut()
    fake_clock.advance(OUTAGE_SECONDS)
    fake_store.heal()
    fake_clock.advance(RECOVERY_SECONDS)
    ask_to_resign(fake_store.link(), NAME)
    fake_clock.advance(RECOVERY_SECONDS)
    worker.stop()
    stop, handover, outage = (run.error for run in run_history(NAME))
    assert (stop, handover) == ("asked to stop", "asked to hand over")
    assert "leadership lost" in outage
