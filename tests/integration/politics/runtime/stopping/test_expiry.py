"""A job that has lost its lease, in real processes: its commands, the end of the process, and the release at exit."""

import os
import subprocess
import sys
from contextlib import closing

import pytest

from election import ask_to_resign, open_register
from election.cell import read_record
from election.record import State
from politics.sharding.balance import shard_lease_name
from tests.support.applications import Applications
from tests.support.commands import politics
from tests.support.waiting import DEADLINE, STEADY_TTL, until

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="child processes are found through /proc")

PROGRAM = """
import asyncio, atexit, logging, os, socket, subprocess, threading, time

def note(text):
    with open("notes", "a") as notes:
        notes.write(text + "\\n")

def note_state(when="at exit"):
    from election import open_register
    from election.cell import read_record
    note(when + ": " + read_record(open_register(os.environ["POLITICS_STORE"]), "job")[0].state)

atexit.register(note_state)  # before ours, so it runs after them

from concurrent.futures import ThreadPoolExecutor
from multiprocessing.pool import ThreadPool
from politics import Scheduler, ShardWorker, TokenWorker

def one_step():
    note("started")
    print("buffered output")
    threading.Event().wait()

def in_a_pool():
    with ThreadPoolExecutor() as pool:
        pool.submit(one_step).result()

def loop(steps=2):
    try:
        for item in range(10**6):
            note("started")
            time.sleep(0.05)
            for step in range(steps):
                time.sleep(0.02)
            note("finished")
    finally:
        note("cleaned up")

def inner_loop():
    for batch in range(2):
        loop(steps=0)

def loop_over_a_pool():
    pool = ThreadPoolExecutor()
    task = pool.submit(one_step)
    while not task.done():
        time.sleep(0.05)

pool = ThreadPoolExecutor(1)

def beside_an_idle_pool():
    pool.submit(int).result()
    loop()

def when_released():
    while not os.path.exists("release"):
        time.sleep(0.01)
    note("leftover")

def beside_a_backlog():
    pool.submit(when_released)
    pool.submit(note, "leftover")
    loop()

def beside_a_multiprocessing_backlog():
    pool = ThreadPool(1)
    pool.apply_async(when_released)
    pool.imap(note, ["leftover"] * 2)
    loop()

def beside_a_terminated_pool():
    with ThreadPool(1) as pool:
        results = pool.imap(time.sleep, [0.1] * 10**4)
        loop()

def beside_a_helper():
    threading.Thread(target=when_released, daemon=True).start()
    loop()

def beside_a_running_call():
    pool.submit(when_released)
    loop()

def beside_a_thread():
    threading.Thread(target=when_released).start()
    loop()

def stop_on_request(worker):
    worker.start()
    while not os.path.exists("stop"):
        time.sleep(0.01)
    asyncio.run(asyncio.to_thread(worker.stop))
    note_state("after stop")

def listening():
    server = socket.create_server(("127.0.0.1", int(open("port").read())))
    server.set_inheritable(True)  # as Werkzeug does
    open("port", "w").write(str(server.getsockname()[1]))
    one_step()

def command():
    script = "trap 'echo terminated >> notes' TERM; echo started >> notes; while :; do sleep 0.1; done"
    try:
        note(str(subprocess.run(["sh", "-c", script]).returncode) + " uploaded")
    finally:
        note("cleaned up")

def beside_a_command():
    subprocess.Popen(["sh", "-c", "trap '' TERM; sleep 600"])
    one_step()

class Job(TokenWorker):
    group, iteration_length, lease_ttl, grace, announce = "job", 3600, {ttl}, 0.1, False

    def perform(self, term):
        {job}()

    def on_elected(self, term):
        threading.Thread(target=expire_on_request, args=(term._lease,), daemon=True).start()

def as_a_shard():
    class Shard(ShardWorker):
        def perform(self, shard, term):
            {job}()

        def on_revoked(self, shard):
            note("revoked")

    Shard(group="job", shards=1, lease_ttl={ttl}, grace=1.5, announce=False).process()

def run_bucket(bucket, term):
    {job}()

def on_trigger(**options):
    jobs = Scheduler("shop", lease_ttl={ttl}, grace=1.5, announce=False)
    jobs.manual(name="job", **options)({job})
    jobs.run()

def expire_on_request(lease):
    while not os.path.exists("expire"):
        time.sleep(0.01)
    os.remove("expire")
    lease.resign(silent=True)

logging.basicConfig(level=logging.INFO)
if __name__ == "__main__":
    {main}
"""
EMBEDDED = "Job().start(); threading.Event().wait()"


@pytest.fixture
def apps(tmp_path, old_store, monkeypatch):
    monkeypatch.setenv("POLITICS_STORE", old_store)
    monkeypatch.delenv("PYTHONUNBUFFERED", raising=False)
    with Applications(tmp_path) as apps:
        yield apps


def start(apps, job, main="Job().process()", *arguments, ttl=STEADY_TTL):
    (apps.folder / "app.py").write_text(PROGRAM.format(job=job, main=main, ttl=ttl))
    app = apps.start(*arguments, "app.py")
    apps.wait_for("notes", "started")
    return app


def end_the_term(apps):
    """The term ends without a release, as in a partition. `tests/hosts/outages.py` has real ones."""
    (apps.folder / "expire").touch()


@pytest.mark.parametrize("job", ["in_a_pool", "beside_a_command"])
def test_process_exits_without_leaving_anything_running(apps, job):
    app = start(apps, job)
    end_the_term(apps)
    assert app.wait(DEADLINE) == 124
    until(lambda: not apps.states(), "its commands to end")
    assert "at exit" not in apps.read("notes")


@pytest.mark.real_time(reason="the exit does not wait for the log")
def test_politics_run_restarts_itself_and_says_why(apps):
    app = start(apps, "beside_a_command", "pass", "-m", "politics", "run")
    children = set(apps.states()) - {app.pid}
    end_the_term(apps)
    apps.wait_for("notes", "started", count=2)
    assert app.poll() is None
    assert children.isdisjoint(apps.states())
    (error,) = [line for line in apps.read("log").splitlines() if "does not stop" in line]
    assert "lease_ttl" in error
    assert "app.py" in error
    assert "buffered output" in apps.read("log")


@pytest.mark.parametrize("main", [EMBEDDED, "threading.Thread(target=Job().process).start()"], ids=["start", "thread"])
def test_application_is_never_ended(apps, main):
    app = start(apps, "one_step", main)
    end_the_term(apps)
    apps.wait_for("log", "may overlap")
    with pytest.raises(subprocess.TimeoutExpired):
        app.wait(1)


@pytest.mark.real_time(reason="after a pause, SIGKILL follows SIGTERM at once")
def test_command_is_terminated_and_then_killed_and_its_output_is_not_used(apps):
    app = start(apps, "command", EMBEDDED)
    end_the_term(apps)
    apps.wait_for("notes", "cleaned up")
    assert apps.read("notes").splitlines() == ["started", "terminated", "cleaned up"]
    until(lambda: set(apps.states()) == {app.pid}, "the command to end")
    apps.wait_for("log", "was interrupted")


def test_lease_of_a_running_job_is_released_only_after_the_exit_handlers(apps, old_store):
    app = start(apps, "one_step", ttl=60)
    app.terminate()
    assert app.wait(DEADLINE) == 124
    assert "at exit: held" in apps.read("notes")
    with closing(open_register(old_store)) as store:
        assert read_record(store, "job")[0].state is State.OPEN


def test_lease_is_left_to_expire_if_the_jobs_commands_outlive_the_process(apps, old_store):
    app = start(apps, "beside_a_command", ttl=60)
    app.terminate()
    assert app.wait(DEADLINE) == 124
    with closing(open_register(old_store)) as store:
        assert read_record(store, "job")[0].state is State.HELD


@pytest.mark.parametrize("job", ["beside_a_command", pytest.param("in_a_pool", marks=pytest.mark.nightly)])
def test_shutdown_that_leaves_the_lease_to_expire_is_not_a_crash(apps, old_store, job):
    app = start(apps, job, "pass", "-m", "politics", "run")
    app.terminate()
    assert app.wait(DEADLINE) == 124
    apps.start("-m", "politics", "run", "app.py")
    apps.wait_for("notes", "started", count=2)
    with closing(open_register(old_store)) as store:
        note = read_record(store, "job")[0].note
    assert note["interruptions"] == 1
    assert "crashes" not in note
    assert "crashed" not in politics("status", "job", "--store", old_store).out


@pytest.mark.real_time(reason="the wait for a loop is limited")
@pytest.mark.parametrize(
    ("job", "options"),
    [
        ("loop", ""),
        ("inner_loop", ""),
        ("loop", "on_failover='skip'"),
        ("beside_an_idle_pool", ""),
        ("beside_a_terminated_pool", ""),
    ],
)
def test_loop_that_outlasts_a_shutdown_ends_between_two_items(apps, old_store, job, options):
    app = start(apps, job, f"Job(grace=1.5, {options}).process()", ttl=60)
    app.terminate()
    assert app.wait(DEADLINE) == 0
    assert apps.read("notes").splitlines()[-3:] == ["finished", "cleaned up", "at exit: open"]
    assert "was interrupted" in apps.read("log")


@pytest.mark.real_time(reason="the wait for a loop is limited")
def test_daemon_thread_of_a_stopped_job_keeps_the_lease_until_the_exit_but_is_no_timeout(apps, old_store):
    app = start(apps, "beside_a_helper", "Job(grace=1.5).process()", ttl=60)
    app.terminate()
    assert app.wait(DEADLINE) == 0
    assert apps.read("notes").splitlines()[-3:] == ["finished", "cleaned up", "at exit: held"]
    assert "in time" not in apps.read("log")
    with closing(open_register(old_store)) as store:
        assert read_record(store, "job")[0].state is State.OPEN


@pytest.mark.parametrize("job", ["beside_a_running_call", "beside_a_thread"])
def test_shard_is_handed_over_after_the_work_that_its_job_has_left(apps, old_store, job):
    start(apps, job, "as_a_shard()")
    with closing(open_register(old_store)) as store:
        ask_to_resign(store, shard_lease_name("job", 0))
    apps.wait_for("notes", "cleaned up")
    apps.wait_for("log", "ERROR")  # the handover is slow
    (apps.folder / "release").touch()
    apps.wait_for("notes", "revoked")
    notes = apps.read("notes").splitlines()
    assert notes[notes.index("cleaned up") :][:3] == ["cleaned up", "leftover", "revoked"]


@pytest.mark.parametrize(
    ("job", "leftovers"), [("beside_a_backlog", 2), ("beside_a_multiprocessing_backlog", 3), ("beside_a_thread", 1)]
)
def test_stopped_job_keeps_its_lease_for_the_work_that_it_has_left(apps, old_store, job, leftovers):
    start(apps, job, "stop_on_request(Job()); threading.Event().wait()", ttl=60)
    (apps.folder / "stop").touch()
    apps.wait_for("notes", "cleaned up")
    apps.wait_for("notes", "after stop: held")
    with closing(open_register(old_store)) as store:
        assert read_record(store, "job")[0].state is State.HELD
        (apps.folder / "release").touch()
        until(lambda: read_record(store, "job")[0].state is State.OPEN, "the release")
    assert apps.read("notes").count("leftover") == leftovers


@pytest.mark.real_time(reason="the wait for a loop is limited")
def test_stopped_job_does_not_wait_for_the_pool_that_stops_it(apps):
    start(apps, "loop", "stop_on_request(Job(grace=3))", ttl=60)
    (apps.folder / "stop").touch()
    apps.wait_for("notes", "after stop")
    assert "after stop: open" in apps.read("notes")


@pytest.mark.real_time(reason="the wait for a loop is limited")
@pytest.mark.parametrize("options", ["", "isolate_runs=True"])
def test_loop_that_outlasts_its_time_limit_ends_between_two_items(apps, options):
    app = start(apps, "loop", f"Job(time_limit=1, grace=1.5, {options}).process()", ttl=60)
    apps.wait_for("log", "TimeLimitExceeded")
    notes = apps.read("notes").splitlines()
    assert notes[notes.index("cleaned up") - 1] == "finished"
    assert app.poll() is None


@pytest.mark.real_time(reason="the wait for a loop is limited")
def test_loop_of_a_job_that_never_has_a_successor_ends_between_two_items(apps, old_store):
    main = "on_trigger(on_failover='skip', time_limit=1)"
    (apps.folder / "app.py").write_text(PROGRAM.format(job="loop", main=main, ttl=STEADY_TTL))
    app = apps.start("app.py")
    until(lambda: politics("trigger", "shop/job", "--wait", "0", "--store", old_store).status == 0, "the trigger")
    apps.wait_for("log", "TimeLimitExceeded")
    assert apps.read("notes").splitlines()[-2:] == ["finished", "cleaned up"]
    assert app.poll() is None


INSTALLED_WAYS = {
    "isolated": "Job(grace=1.5, isolate_runs=True).process()",
    "shard": "as_a_shard()",
    "bucket": "import politics; politics.StaticQueueWorker(group='job', buckets=1, grace=1.5).process(run_bucket)",
    "task": "from politics.jobs import *; jobs = Jobs('sqlite:///jobs.db'); jobs.task(loop).later(); "
    "JobWorker(jobs, grace=1.5).run()",
}


@pytest.mark.real_time(reason="the wait for a loop is limited")
@pytest.mark.parametrize("way", INSTALLED_WAYS)
def test_loop_of_an_installed_application_ends_between_two_items(apps, monkeypatch, way):
    site = apps.folder / "site-packages"
    (site / "shop-1.dist-info").mkdir(parents=True)
    (site / "shop-1.dist-info" / "RECORD").write_text("shop.py,,\n")
    (site / "shop.py").write_text(PROGRAM.format(job="loop", main="pass", ttl=60))
    monkeypatch.setenv("PYTHONPATH", str(site), prepend=os.pathsep)
    app = apps.start("-c", f"from shop import *; {INSTALLED_WAYS[way]}")
    apps.wait_for("notes", "started")
    app.terminate()
    assert app.wait(DEADLINE) == 0
    notes = apps.read("notes").splitlines()
    assert notes[notes.index("cleaned up") - 1] == "finished"


def test_restarted_worker_serves_its_port_again(apps):
    (apps.folder / "port").write_text("0")
    start(apps, "listening", "pass", "-m", "politics", "run")
    end_the_term(apps)
    apps.wait_for("notes", "started", count=2)
    assert "already in use" not in apps.read("log")


def test_hung_thread_pool_keeps_the_lease_but_not_the_process_after_a_shutdown(apps, old_store):
    app = start(apps, "loop_over_a_pool", ttl=60)
    app.terminate()
    assert app.wait(DEADLINE) == 124
    with closing(open_register(old_store)) as store:
        assert read_record(store, "job")[0].state is State.HELD


def test_thread_pool_of_an_abandoned_job_does_not_keep_the_process_alive(apps):
    app = start(apps, "in_a_pool", "Job(time_limit=1).process()", ttl=60)
    assert app.wait(DEADLINE) == 124
