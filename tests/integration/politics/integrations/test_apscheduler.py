"""`run_on_leader` with real APScheduler schedulers."""

import calendar
import contextlib
import importlib
import itertools
import math
import signal
import sys
import threading
import time
from collections import Counter
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import pytest
from apscheduler.events import EVENT_JOB_EXECUTED, EVENT_JOB_MISSED
from apscheduler.jobstores.memory import MemoryJobStore
from apscheduler.jobstores.sqlalchemy import SQLAlchemyJobStore
from apscheduler.schedulers.background import BackgroundScheduler

from election import BadPolicy, BadStoreURL, Candidate, LeasePolicy, ask_to_resign, look, open_register
from politics.integrations import apscheduler
from politics.integrations.apscheduler import LeaderJobs, run_on_leader
from tests.support.processes import python, running, suspend
from tests.support.servers.memcached import Memcached
from tests.support.waiting import SOON, until

pytestmark = pytest.mark.nightly

LEASE = 3.0
LONG = 600.0
"""The TTL for tests in which leases are released and never expire."""
STEP = 0.5
"""Seconds between two runs of the job."""

PROGRAM = """
import asyncio, os, signal, sys, threading, time
from apscheduler.events import EVENT_JOB_EXECUTED, EVENT_SCHEDULER_STARTED
from apscheduler.schedulers.asyncio import AsyncIOScheduler
from apscheduler.schedulers.background import BackgroundScheduler
from apscheduler.schedulers.blocking import BlockingScheduler
from politics.integrations.apscheduler import run_on_leader

kind, store, path, jobs, *joins = sys.argv[1:]
scheduler = {"background": BackgroundScheduler, "blocking": BlockingScheduler, "asyncio": AsyncIOScheduler}[kind]()

def write(*words):
    with open(path, "a") as journal:
        journal.write(" ".join(map(str, (os.getpid(), *words))) + "\\n")

def work():
    write("begins", 0)
    time.sleep(0.05)
    write("ends", 0)

async def work_async():
    write("begins", 0)
    try:
        await asyncio.sleep(0.05)
    finally:  # a scheduler that is shut down cancels it
        write("ends", 0)

leader = run_on_leader(scheduler, "jobs", store=store, lease_ttl=LEASE)
options = {"coalesce": False, "misfire_grace_time": 60, "max_instances": 100}
if jobs != "memory":
    scheduler.add_jobstore("sqlalchemy", url=jobs)
function = work_async if kind == "asyncio" else work
when = {"seconds": STEP, "start_date": "2026-01-01"}
if jobs == "memory" or not joins:  # adding it to a shared store again could cause an extra run
    scheduler.add_job(function, "interval", **when, id="job", **options)
scheduler.add_listener(lambda event: write("ran", event.scheduled_run_time.timestamp()), EVENT_JOB_EXECUTED)
scheduler.add_listener(lambda event: print("started", flush=True), EVENT_SCHEDULER_STARTED)

def stop(number, frame):
    if kind == "blocking":
        threading.Thread(target=scheduler.shutdown).start()
    stopped.set()

stopped = threading.Event()
signal.signal(signal.SIGTERM, stop)
if kind == "asyncio":
    async def main():
        scheduler.start()
        await asyncio.to_thread(stopped.wait)
        scheduler.shutdown()
        await asyncio.sleep(0)
    asyncio.run(main())
else:
    scheduler.start()
    if kind == "background":
        while not stopped.is_set():  # within `wait`, this thread may hold the lock for which the handler waits
            time.sleep(0.05)
        scheduler.shutdown()
""".replace("LEASE", str(LEASE)).replace("STEP", str(STEP))


def entries(path: Path) -> list[tuple[int, str, float]]:
    """Parse the journal into (pid, event, scheduled time)."""
    *lines, _ = path.read_text().split("\n") if path.exists() else [""]  # the last one may be incomplete
    return [(int(pid), what, float(at)) for pid, what, at in map(str.split, lines)]


def ran(path: Path) -> list[tuple[int, int]]:
    """Return the pid and step number of every finished run."""
    return [(pid, round(at / STEP)) for pid, what, at in entries(path) if what == "ran"]


def recorded(store: str) -> int:
    """Return the last step that the lease record shows as submitted."""
    with contextlib.closing(open_register(store)) as register:
        record = look(register, "jobs")
    assert record is not None
    return int(record.note["submitted_ms"] / 1000 / STEP)


def verify_no_overlap(path: Path, killed: int) -> None:
    """Assert that runs in different processes never overlap, ignoring the killed process."""
    inside = Counter[int]()
    for pid, what, _ in entries(path):
        if what == "begins":
            others = [other for other, runs in inside.items() if runs and other not in (pid, killed)]
            assert not others, f"{pid} begins while {others} run"
            inside[pid] += 1
        elif what == "ends":
            inside[pid] -= 1


@pytest.fixture
def shared_jobs(tmp_path: Path) -> str:
    """The URL of a shared job store. Its table is created here, because the schedulers would race to create it."""
    store = SQLAlchemyJobStore(url=f"sqlite:///{tmp_path}/jobs.db")
    store.jobs_t.create(store.engine)
    store.engine.dispose()
    return str(store.engine.url)


KINDS = [("background", "memory"), ("blocking", "memory"), ("asyncio", "memory"), ("background", "shared")]


@pytest.mark.parametrize(("kind", "jobs"), KINDS)
def test_failover_catches_up_and_repeats_no_recorded_run(
    kind: str, jobs: str, old_store: str, shared_jobs: str, tmp_path: Path
) -> None:
    path = tmp_path / "journal.txt"
    with contextlib.ExitStack() as stack:
        where = "memory" if jobs == "memory" else shared_jobs
        command = (sys.executable, "-c", PROGRAM, kind, old_store, path, where)
        programs = [stack.enter_context(running(*command))]
        first = until(lambda: ran(path))[0][0]
        programs += [stack.enter_context(running(*command, "joins")) for _ in range(2)]
        for program in programs:
            program.line("started")
        until(lambda: len(ran(path)) >= 2 and recorded(old_store) >= ran(path)[-1][1])
        safe = recorded(old_store)
        next(program for program in programs if program.popen.pid == first).kill()
        until(lambda: len([pid for pid, _ in ran(path) if pid != first]) >= 4)
        alive = [program for program in programs if program.popen.pid != first]
        second = ran(path)[-1][0]
        leader = next(program for program in alive if program.popen.pid == second)
        assert leader.stop() == 0
        until(lambda: len({pid for pid, _ in ran(path)}) == 3, "the third")
        assert next(program for program in alive if program is not leader).stop() == 0
    times = Counter(at for _, at in ran(path))
    verify_no_overlap(path, first)
    begun = {int(at) for at in times}
    missing = sorted(set(range(min(begun), max(begun))) - begun)
    interrupted = 2 if kind == "asyncio" else 1  # by the kill, and by a shutdown that waits for no coroutine
    assert len(missing) <= interrupted, f"only a run that was under way may be missing: {missing}"
    assert not [at for at, count in times.items() if count > 1 and (at <= safe or (first, at) not in ran(path))]


def test_frozen_leader_starts_no_job_after_waking(old_memcached: Memcached, tmp_path: Path) -> None:
    path = tmp_path / "journal.txt"
    store = old_memcached.url  # a file would stay locked if its writer is stopped
    command = (sys.executable, "-c", PROGRAM, "background", store, path, "memory")
    with running(*command) as one, running(*command) as other:
        until(lambda: len(ran(path)) >= 2)
        first = ran(path)[0][0]
        stopped, leader = (one, other) if one.popen.pid == first else (other, one)

        def rests() -> bool:
            """Freeze the leader, unless it may have an unrecorded run."""
            suspend(stopped.popen)
            last = ran(path)[-1][1]
            if time.time() < (last + 1) * STEP and recorded(f"{store}?timeout={SOON:g}") >= last:
                return True
            stopped.popen.send_signal(signal.SIGCONT)
            return False

        until(rests, "a moment between two runs")
        assert {pid for pid, _, _ in entries(path)} == {first}
        until(lambda: len([pid for pid, _ in ran(path) if pid != first]) >= 3)
        stopped.popen.send_signal(signal.SIGCONT)
        count = len(ran(path))
        until(lambda: len(ran(path)) >= count + 3)
        assert leader.stop() == 0
        assert stopped.stop() == 0
    assert [at for at, count in Counter(at for _, at in ran(path)).items() if count > 1] == []


class Recorder:
    """An in-process scheduler with a job that runs every 0.1 s."""

    def __init__(self, store: str, options: dict[str, Any]) -> None:
        self.ran, self.missed = list[datetime](), list[datetime]()
        self.scheduler: Any = BackgroundScheduler(timezone=UTC)
        self.jobs: LeaderJobs = run_on_leader(self.scheduler, "jobs", announce=False, store=store, lease_ttl=LONG)
        start = datetime.now(UTC).replace(microsecond=0)
        self.scheduler.add_job(lambda: None, "interval", seconds=0.1, start_date=start, id="job", **options)
        self.scheduler.add_listener(lambda event: self.ran.append(event.scheduled_run_time), EVENT_JOB_EXECUTED)
        self.scheduler.add_listener(lambda event: self.missed.append(event.scheduled_run_time), EVENT_JOB_MISSED)


def test_new_leader_neither_repeats_nor_skips_runs(old_store: str) -> None:
    options = {"misfire_grace_time": None, "coalesce": False, "max_instances": 100}
    one, other = Recorder(old_store, options), Recorder(old_store, options)
    one.scheduler.start()
    until(lambda: len(one.ran) > 3)
    other.scheduler.start()
    until(lambda: len(one.ran) > 15)
    assert other.ran == []
    one.scheduler.shutdown()
    until(lambda: len(other.ran) > 3)
    assert one.jobs.lead is None
    until(lambda: other.jobs.lead is not None)
    other.scheduler.shutdown()
    assert max(one.ran) < min(other.ran)
    assert min(other.ran) - max(one.ran) == timedelta(seconds=0.1), "and none was left out"


def test_job_starts_only_when_every_clock_shows_its_time(old_store: str) -> None:
    """`time.gmtime()` lags by a few milliseconds, so at midnight it could show yesterday."""
    scheduler: Any = BackgroundScheduler(timezone=UTC)
    run_on_leader(scheduler, "jobs", announce=False, store=old_store, lease_ttl=LONG)
    begun, due = list[int](), list[float]()
    scheduler.add_job(lambda: begun.append(calendar.timegm(time.gmtime())), "cron", second="*", misfire_grace_time=None)
    scheduler.add_listener(lambda event: due.append(event.scheduled_run_time.timestamp()), EVENT_JOB_EXECUTED)
    scheduler.start()
    until(lambda: len(due) >= 4, "four jobs")
    scheduler.shutdown()
    assert min(shown - at for shown, at in zip(begun, due, strict=True)) >= 0


def test_runs_in_a_long_outage_follow_the_misfire_rules(old_store: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(apscheduler, "ELECTION_LEASES", 0)
    recorder = Recorder(old_store, {"misfire_grace_time": 1, "coalesce": False, "max_instances": 100})
    with contextlib.closing(open_register(old_store)) as register, Candidate(register, "jobs").campaign():
        recorder.scheduler.start()
        begun = datetime.now(UTC)
        until(lambda: datetime.now(UTC) > begun + timedelta(seconds=1.5), "times that are too late")
        assert recorder.ran == recorder.missed == []
    until(lambda: len(recorder.ran) > 3)
    recorder.scheduler.shutdown()
    times = sorted(recorder.ran + recorder.missed)
    assert recorder.missed
    assert {later - earlier for earlier, later in itertools.pairwise(times)} == {timedelta(seconds=0.1)}


def test_run_at_start_up_waits_for_the_first_election(old_store: str) -> None:
    scheduler: Any = BackgroundScheduler(timezone=UTC)
    ran, missed = list[str](), list[str]()
    run_on_leader(scheduler, "jobs", announce=False, store=old_store, lease_ttl=LEASE)
    scheduler.add_listener(lambda event: ran.append(event.job_id), EVENT_JOB_EXECUTED)
    scheduler.add_listener(lambda event: missed.append(event.job_id), EVENT_JOB_MISSED)
    crash = f"""
import os
from election import Candidate, LeasePolicy, open_register
Candidate(open_register({old_store!r}), "jobs", LeasePolicy(ttl={LEASE})).campaign()
os._exit(0)"""
    with python(crash) as previous_leader:  # so that the election takes a lease
        previous_leader.result()
    now = datetime.now(UTC)
    scheduler.add_job(lambda: None, "interval", hours=1, next_run_time=now, id="due", misfire_grace_time=2)
    scheduler.add_job(lambda: None, "date", run_date=now - timedelta(minutes=1), id="too old")
    scheduler.start()
    until(lambda: len(ran + missed) == 2)
    job = scheduler.get_job("due")
    scheduler.shutdown()
    assert (ran, missed) == (["due"], ["too old"])
    assert (job.next_run_time, job.misfire_grace_time) == (now + timedelta(hours=1), 2)


def test_standby_warns_of_jobs_that_only_it_has(old_store: str, caplog: pytest.LogCaptureFixture) -> None:
    scheduler: Any = BackgroundScheduler(timezone=UTC)
    jobs = run_on_leader(scheduler, "jobs", announce=False, store=old_store, lease_ttl=LEASE)
    scheduler.add_job(print, "interval", hours=1, name="everywhere")
    scheduler.start()
    until(lambda: jobs.lead)
    scheduler.add_job(print, "interval", hours=1, name="stranded")
    scheduler.add_job(print, "interval", hours=1, name="withdrawn").remove()
    assert "stranded" not in caplog.text
    with contextlib.closing(open_register(old_store)) as register:
        rival = Candidate(register, "jobs", LeasePolicy(ttl=LEASE))
        ask_to_resign(register, "jobs")
        with until(rival.attempt):
            until(lambda: "stranded" in caplog.text)
            scheduler.add_job(print, name="mail")
            scheduler.shutdown()
    assert "'mail'" in caplog.text
    assert "everywhere" not in caplog.text
    assert "withdrawn" not in caplog.text


def test_replacing_a_job_keeps_its_overdue_run(old_store: str, shared_jobs: str) -> None:

    def scheduler() -> Any:
        made: Any = BackgroundScheduler(timezone=UTC)
        made.add_jobstore("sqlalchemy", "shared", url=shared_jobs)
        return made

    job = {"func": print, "trigger": "cron", "month": 1, "id": "yearly", "misfire_grace_time": 3600}
    began, release, ran = threading.Event(), threading.Event(), list[datetime]()
    planner, one, other = scheduler(), scheduler(), scheduler()
    planner.start(paused=True)
    run_on_leader(one, "jobs", announce=False, store=old_store, lease_ttl=LONG)
    one.add_job(lambda: began.set() or release.wait())
    one.start()
    until(lambda: began.is_set() and not one.get_jobs())  # APScheduler removes the job after it has submitted it
    ending = threading.Thread(target=one.shutdown)
    ending.start()
    until(lambda: not one.running)
    due = datetime.now(UTC)
    planner.add_job(**job, next_run_time=due, jobstore="shared")
    one.wakeup()
    release.set()
    ending.join()
    run_on_leader(other, "jobs", announce=False, store=old_store, lease_ttl=LONG)
    other.add_listener(lambda event: ran.append(event.scheduled_run_time), EVENT_JOB_EXECUTED)
    other.add_job(**job, replace_existing=True, jobstore="shared")
    other.start()
    until(lambda: ran)
    other.shutdown()
    planner.shutdown()
    assert ran == [due]


def test_leader_runs_a_job_added_by_a_standby(old_store: str, shared_jobs: str) -> None:
    one, other = BackgroundScheduler(timezone=UTC), BackgroundScheduler(timezone=UTC)
    leader = run_on_leader(one, "jobs", announce=False, store=old_store, lease_ttl=LONG)
    run_on_leader(other, "jobs", announce=False, store=old_store, lease_ttl=LONG)
    for each in (one, other):
        each.add_jobstore("sqlalchemy", url=shared_jobs)
        each.start()
        until(lambda: leader.lead)
    other.add_job(print, id="new", misfire_grace_time=3600)
    until(lambda: not one.get_jobs())
    one.shutdown()
    other.shutdown()


def test_leader_survives_a_job_store_error(old_store: str, caplog: pytest.LogCaptureFixture) -> None:
    answers, ran = iter([OSError("away")]), list[datetime]()

    class Store(MemoryJobStore):
        def get_next_run_time(self) -> Any:
            for error in answers:
                raise error
            return super().get_next_run_time()

    scheduler = BackgroundScheduler(timezone=UTC)
    scheduler.add_jobstore(Store())
    run_on_leader(scheduler, "jobs", announce=False, store=old_store, lease_ttl=LONG)
    scheduler.add_job(lambda: ran.append(datetime.now(UTC)), "interval", seconds=0.1)
    scheduler.start()
    until(lambda: len(ran) > 1)
    scheduler.shutdown()
    assert "while a job store is failing: away" in caplog.text


@pytest.mark.parametrize("query", ["get_next_run_time", "get_due_jobs"])
def test_hung_job_store_causes_a_handover_without_duplicates(
    query: str, old_store: str, shared_jobs: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    silent, answer, ran = threading.Event(), threading.Event(), list[datetime]()
    stores = [SQLAlchemyJobStore(url=shared_jobs) for _ in range(2)]
    respond = getattr(stores[0], query)

    def respond_late(*args: Any) -> Any:
        response = respond(*args)
        if response and not answer.is_set():
            silent.set()
            answer.wait()
        return response

    monkeypatch.setattr(stores[0], query, respond_late)
    one, other = BackgroundScheduler(timezone=UTC), BackgroundScheduler(timezone=UTC)
    leaders = [run_on_leader(each, "jobs", announce=False, store=old_store, lease_ttl=LONG) for each in (one, other)]
    one.add_job(print, id="once", misfire_grace_time=3600)
    for each, store in zip((one, other), stores, strict=True):
        each.add_jobstore(store)
        each.add_listener(lambda event: ran.append(event.scheduled_run_time), EVENT_JOB_EXECUTED)
        each.start()
        until(lambda: leaders[0].lead)
    until(silent.is_set)
    monkeypatch.setattr(
        apscheduler, "JOB_STORE_TIMEOUT_SECONDS", 0.5
    )  # only now, or a slow query could trigger an earlier handover
    leaders[0]._wakeup.set()
    until(lambda: leaders[1].lead and ran and not other.get_jobs())
    answer.set()
    until(lambda: leaders[0]._query_started_at == math.inf)  # the late response has been processed
    for each in (one, other):
        each.shutdown()
    assert len(ran) == 1


def test_lagging_clock_is_logged(old_store: str, caplog: pytest.LogCaptureFixture) -> None:
    note = {"submitted_ms": math.ceil(1000 * (datetime.now(UTC) + timedelta(hours=1)).timestamp())}
    with contextlib.closing(open_register(old_store)) as register:
        Candidate(register, "jobs").campaign(plan=lambda _view: note).resign()
    recorder = Recorder(old_store, {})
    recorder.scheduler.start()
    until(lambda: "s behind that" in caplog.text)
    recorder.scheduler.shutdown()
    assert recorder.ran == []


def test_one_off_job_is_not_repeated_by_the_next_leader(old_store: str) -> None:
    moment = datetime.now(UTC) + timedelta(seconds=0.5)
    runs, recorders = list[str](), list[Recorder]()
    for name in ("one", "other"):
        recorder = Recorder(old_store, {"misfire_grace_time": None, "coalesce": True})
        recorder.scheduler.add_job(
            runs.append, "date", run_date=moment, args=[name], id="once", misfire_grace_time=None
        )
        recorders.append(recorder)
    one, other = recorders
    one.scheduler.start()
    until(lambda: one.jobs.lead)
    other.scheduler.start()
    until(lambda: runs)
    count = len(one.ran)
    until(lambda: len(one.ran) > count)
    one.scheduler.shutdown()
    until(lambda: other.ran)
    assert other.scheduler.get_job("once") is None
    other.scheduler.shutdown()
    assert runs == ["one"]


def test_running_jobs_finish_before_a_handover(old_store: str) -> None:
    scheduler: Any = BackgroundScheduler(timezone=UTC)
    jobs = run_on_leader(scheduler, "jobs", announce=False, store=old_store, lease_ttl=LONG)
    began, release, held = threading.Event(), threading.Event(), list[bool]()

    def work() -> None:
        began.set()
        release.wait()
        held.append(jobs.lead is not None and jobs.lead.valid)

    scheduler.add_job(work, "date", run_date=datetime.now(UTC), misfire_grace_time=None)
    scheduler.start()
    until(began.is_set)
    with contextlib.closing(open_register(old_store)) as register:
        ask_to_resign(register, "jobs")
        until(lambda: jobs.lead and jobs.lead.lost.is_set())
        assert jobs.lead
        release.set()
        until(lambda: held)
    scheduler.shutdown()
    assert held == [True]


def test_invalid_settings_are_rejected(old_store: str) -> None:
    with pytest.raises(BadPolicy):
        run_on_leader(BackgroundScheduler(), "jobs", announce=False, store=old_store, lease_ttl=math.nan)
    with pytest.raises(BadStoreURL):
        run_on_leader(BackgroundScheduler(), "jobs", announce=False, store="nonsense://")
    scheduler: Any = BackgroundScheduler()
    scheduler.start()
    try:
        with pytest.raises(RuntimeError, match=r"before scheduler\.start"):
            run_on_leader(scheduler, "jobs", announce=False, store=old_store)
    finally:
        scheduler.shutdown()


def test_missing_library_names_the_install_command(monkeypatch: pytest.MonkeyPatch) -> None:
    for missing in ("apscheduler.events", "apscheduler.schedulers.base"):
        with monkeypatch.context() as patch:
            patch.delitem(sys.modules, "politics.integrations.apscheduler")
            patch.setitem(sys.modules, missing, None)
            with pytest.raises(ModuleNotFoundError, match=r"pip install 'apscheduler>=3\."):
                importlib.import_module("politics.integrations.apscheduler")
