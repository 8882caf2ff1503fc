"""`Monitor`. Two monitors of one group in this process stand for two processes of a web server."""

import contextlib
import os
import pickle
import sqlite3
import sys
import tempfile
import threading

import pytest
from prometheus_client import CollectorRegistry
from prometheus_client.parser import text_string_to_metric_families

from election import BadPolicy, StoreUnavailable, open_register
from politics import Group, Scheduler, TokenWorker
from politics.monitoring import Monitor, shared_samples
from politics.monitoring.shared_samples import SharedSamples, private_directory
from tests.support.processes import ROOT, run
from tests.support.waiting import DEADLINE, until

pytestmark = pytest.mark.slow


@pytest.fixture(autouse=True)
def quick_and_isolated(monkeypatch, tmp_path):
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))
    monkeypatch.setattr("politics.monitoring.monitor.PUBLISH_SECONDS", 0.02)


@pytest.fixture
def store(tmp_path):
    with contextlib.closing(open_register(f"sqlite:///{tmp_path}/leases.db")) as register:
        yield register


def value(monitor, name, **labels):
    samples = [sample for family in text_string_to_metric_families(monitor.metrics()) for sample in family.samples]
    found = [s.value for s in samples if s.name == f"politics_{name}" and labels.items() <= s.labels.items()]
    assert len(found) <= 1
    return found[0] if found else None


def nothing():
    pass


def shop(store, job):
    jobs = Scheduler("shop", store=store, lease_ttl=2)
    monitor = Monitor(jobs)  # jobs may be added afterwards
    jobs.every(86400, at_start=True, name="bill")(job)
    return jobs, monitor


def test_standby_reports_the_run_of_a_sibling_also_after_that_has_gone(store):
    started, may_finish = threading.Event(), threading.Event()
    (first, _), (second, standby) = (shop(store, lambda term: started.set() or may_finish.wait(DEADLINE)) for _ in "12")
    with contextlib.ExitStack() as stack:
        with first:
            assert started.wait(DEADLINE)
            stack.enter_context(second)
            until(lambda: value(standby, "is_leader") == 1 and value(standby, "slot_running_seconds") > 0)
            may_finish.set()
        until(lambda: standby.ready)
        assert value(standby, "slots_total", group="shop/bill", result="done") == 1
        assert value(standby, "slot_seconds_count", result="done") == 1
        assert value(standby, "last_slot_done_timestamp_seconds") > 0
        assert value(standby, "is_leader") == value(standby, "slot_running_seconds") == 0
    assert value(standby, "is_leader") is None, "PoliticsNoWorker must fire"


def test_counters_add_up_across_restarts_and_own_events_still_arrive(store):
    events = []
    worker = TokenWorker(group="mail", store=store, iteration_length=0.1, announce=False, on_event=events.append)
    monitor, registry = Monitor(worker), CollectorRegistry(auto_describe=True)
    registry.register(monitor)

    def done():
        return sum(event.kind == "slot_done" for event in events)

    for runs in (1, 3):
        worker.start(lambda term: None)
        until(lambda: done() >= runs)  # noqa: B023
        worker.stop()
    worker.eligible = lambda: False
    worker.start(lambda term: None)
    try:
        labels = {"group": "mail", "result": "done"}
        assert until(lambda: registry.get_sample_value("politics_slots_total", labels)) == done()
    finally:
        worker.stop()


def test_ready_needs_a_running_worker_and_its_store(store, monkeypatch):
    jobs, monitor = shop(store, lambda term: None)

    def unavailable(*_):
        raise StoreUnavailable("down")

    assert not monitor.ready
    with jobs:
        until(lambda: monitor.ready)
        with monkeypatch.context() as patches:
            patches.setattr(type(store), "versions", unavailable)
            until(lambda: not monitor.ready)
        until(lambda: monitor.ready)
    assert not monitor.ready


def test_process_that_has_just_started_reports_its_groups(store, monkeypatch):
    jobs, monitor = shop(store, lambda term: None)
    answered, versions = threading.Event(), type(store).versions
    monkeypatch.setattr(type(store), "versions", lambda *args: answered.wait(DEADLINE) and versions(*args))
    with jobs:
        leading = value(monitor, "is_leader")
        answered.set()
    assert leading == 0


def test_increments_survive_a_failed_write(store, monkeypatch, caplog):
    jobs, monitor = shop(store, lambda term: None)

    def full(*_, **__):
        raise sqlite3.OperationalError("disk is full")

    write = SharedSamples.write
    monkeypatch.setattr(SharedSamples, "write", full)
    with jobs:
        until(lambda: value(monitor, "last_slot_done_timestamp_seconds") and "disk is full" in caplog.text)
        monkeypatch.setattr(SharedSamples, "write", write)
        assert until(lambda: value(monitor, "slots_total", result="done")) == 1


def test_gauges_of_a_killed_process_expire_and_its_totals_stay(monkeypatch):
    shared = SharedSamples(["shop"])
    monkeypatch.setattr(shared_samples, "uptime", lambda: 100.0)
    shared.write("killed", gauges={"leads": 1}, increments={"runs": 2}, maxima={"last": 9})
    monkeypatch.setattr(shared_samples, "uptime", lambda: 104.0)
    shared.write("alive", gauges={"leads": 0}, increments={"runs": 1}, maxima={"last": 5})
    monkeypatch.setattr(shared_samples, "uptime", lambda: 106.0)
    assert shared.read() == ({"runs": 3, "last": 9}, {"alive": {"leads": 0}})


def test_commands_that_differ_only_in_their_arguments_are_two_servers(tmp_path):
    (tmp_path / "count.py").write_text(
        "from politics.monitoring.shared_samples import SharedSamples\n"
        "shared = SharedSamples(['shop'])\n"
        "shared.write('one', gauges={}, increments={'runs': 1}, maxima={})\n"
        "print(shared.read()[0]['runs'])\n"
        "import os, sys; sys.stdout.flush(); os._exit(0)\n"
    )
    command = (sys.executable, "-m", "politics", "run", "count.py", "--store")
    env = os.environ | {"TMPDIR": str(tmp_path)}
    outputs = [run(*command, f"sqlite:///{tmp_path}/{name}.db", cwd=tmp_path, env=env) for name in "aba"]
    assert list(map(float, outputs)) == [1, 1, 2]


def test_another_server_has_its_own_file_which_is_removed_once_abandoned(store, monkeypatch):
    SharedSamples(["shop"]).write("one", gauges={}, increments={"runs": 1}, maxima={})
    (abandoned,) = private_directory().iterdir()
    monkeypatch.setattr("sys.argv", ["uvicorn", "--port", "8001"])
    assert SharedSamples(["shop"]).read() == ({}, {})
    os.utime(abandoned, (0, 0))
    shop(store, lambda term: None)
    assert [path == abandoned for path in private_directory().iterdir()] == [False]


def test_invalid_use_fails_at_start_up(store):
    jobs, _ = shop(store, lambda term: None)
    for workers in [(), (TokenWorker,), ([jobs],), (jobs, jobs)]:
        with pytest.raises(BadPolicy):
            Monitor(*workers)
    with jobs, pytest.raises(RuntimeError, match="before"):
        Monitor(jobs)
    private_directory().chmod(0o777)
    with pytest.raises(BadPolicy, match="TMPDIR"):
        Monitor(jobs)


def test_on_event_may_be_assigned_after_the_monitor_and_the_scheduler_can_be_pickled(tmp_path):
    events = []
    jobs, monitor = shop(f"sqlite:///{tmp_path}/leases.db", nothing)
    assert pickle.loads(pickle.dumps(jobs)).jobs.keys() == {"shop/bill"}
    jobs.on_event = events.append
    with jobs:
        until(lambda: value(monitor, "slots_total", result="done") == 1)
    assert "slot_done" in {event.kind for event in events}


@pytest.mark.parametrize("kind", ["worker", "scheduler"])
def test_process_is_not_ready_while_it_is_stuck_in_an_abandoned_job(store, kind):
    may_return = threading.Event()

    class Bill(TokenWorker):
        group = "bill"

        def perform(self):
            may_return.wait(DEADLINE)

    options = {"store": store, "lease_ttl": 2, "time_limit": 0.05, "grace": 0.05, "announce": False}
    # The job repeats, because on a busy host a run's time limit can end before the job is called.
    if kind == "worker":
        worker = Bill(iteration_length=1, **options)
    else:
        worker = Scheduler("shop", **options)
        worker.every(1, at_start=True, name="bill")(lambda: may_return.wait(DEADLINE))
    monitor = Monitor(worker)
    with worker:
        until(lambda: value(monitor, "problem", reason="stuck"))
        assert (monitor.ready, value(monitor, "status")) == (False, 2)
        may_return.set()
        until(lambda: monitor.ready and not value(monitor, "problem", reason="stuck"))


def test_new_process_reports_the_failures_of_its_predecessor(tmp_path):
    store = f"sqlite:///{tmp_path}/leases.db"
    old, old_monitor = shop(store, lambda: int("not a number"))
    with old:
        until(lambda: value(old_monitor, "problem", reason="failed"))
    new = Scheduler("shop", store=store, lease_ttl=2)
    new.every(86400, name="bill")(nothing)
    monitor = Monitor(new)
    with new:
        until(lambda: value(monitor, "problem", reason="failed"))
        assert (value(monitor, "status"), value(monitor, "consecutive_failures")) == (1, 1)
        Group("shop/bill", store=store).trigger()
        until(lambda: value(monitor, "last_success_timestamp_seconds") and value(monitor, "status") == 0)


MULTIPROCESS = """
import os, sys
os.environ["PROMETHEUS_MULTIPROC_DIR"] = os.environ["TMPDIR"] = sys.argv[1]
from prometheus_client import CollectorRegistry, generate_latest, multiprocess
from politics import TokenWorker
from politics.monitoring import Monitor
from tests.support.waiting import until

worker = TokenWorker(group="mail", store="memory://", sticky=True, announce=False)
monitor, registry = Monitor(worker), CollectorRegistry()
multiprocess.MultiProcessCollector(registry)
registry.register(monitor)
worker.start(lambda: None)
until(lambda: 'politics_terms_total{group="mail"} 1.0' in monitor.metrics())
print(generate_latest(registry).decode())
worker.stop()
"""


def test_multiprocess_mode_of_prometheus_client_sees_each_series_once(tmp_path):
    lines = run(sys.executable, "-c", MULTIPROCESS, tmp_path, cwd=ROOT).splitlines()
    assert [line for line in lines if line.startswith("politics_is_leader")] == ['politics_is_leader{group="mail"} 1.0']
    assert [line for line in lines if line.startswith("politics_terms")] == ['politics_terms_total{group="mail"} 1.0']
    assert not [*tmp_path.glob("*.db")], "prometheus_client keeps these files, and their memory, for good"


def test_server_is_impaired_only_if_all_its_processes_are(store):
    def process(schedule):
        jobs = Scheduler("shop", store=store, announce=False)
        jobs.each(lambda: {1: schedule, 2: schedule}, name="report")(print)
        return jobs, Monitor(jobs)

    healthy, healthy_monitor = process("@daily")
    broken, broken_monitor = process("0 25 * * *")
    with broken:
        until(lambda: value(broken_monitor, "problem", reason="impaired"))
        with healthy:
            until(lambda: not value(broken_monitor, "problem", reason="impaired"))
            until(lambda: value(healthy_monitor, "problem", reason="source"))
            assert not value(healthy_monitor, "problem", reason="impaired")
        until(lambda: value(broken_monitor, "problem", reason="impaired"))
