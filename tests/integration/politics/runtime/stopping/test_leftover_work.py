"""What a stopped run has started, in a new interpreter, with the default start method of `multiprocessing`."""

import sys

import pytest

from tests.support.applications import Applications
from tests.support.processes import alive
from tests.support.waiting import DEADLINE, STEADY_TTL, until

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="child processes are found through /proc")

PROGRAM = """
import os, sys, threading, time

def note(text):
    with open("notes", "a") as notes:
        notes.write(f"{text}\\n")

def export():
    note(os.getpid())
    threading.Event().wait()

def start_process():
    import multiprocessing  # the application's first import of it
    multiprocessing.Process(target=export).start()

def start_process_of_a_context():
    import multiprocessing
    multiprocessing.get_context("spawn").Process(target=export).start()

def start_process_in_a_pool():
    from concurrent.futures import ThreadPoolExecutor
    ThreadPoolExecutor().submit(start_process).result()

def start_thread():
    threading.Thread(target=export, name="exporter").start()

def job():
    globals()[sys.argv[1]]()
    while True:
        time.sleep(0.05)

def blocked_job():
    start_process()
    threading.Event().wait()

if __name__ == "__main__":
    from politics import Scheduler

    jobs = Scheduler("shop", store=sys.argv[2], lease_ttl=float(sys.argv[3]), grace=3, announce=False)
    if sys.argv[1] == "blocked_job":
        for name in "ab":
            jobs.every(3600, name=name, at_start=True)(blocked_job)
    else:
        jobs.every(3600, at_start=True)(job)
    jobs.run()
"""


@pytest.fixture
def apps(tmp_path):
    (tmp_path / "app.py").write_text(PROGRAM)
    with Applications(tmp_path) as apps:
        yield apps


def exporters(apps, count=1):
    apps.wait_for("notes", "\n", count)
    return [int(pid) for pid in apps.read("notes").split()]


def cancel(apps, store):
    apps.start("-m", "politics", "cancel", "shop/job", "--store", store)


@pytest.mark.parametrize(
    "start",
    [
        "start_process",
        pytest.param("start_process_of_a_context", marks=pytest.mark.nightly),
        pytest.param("start_process_in_a_pool", marks=pytest.mark.nightly),
    ],
)
def test_process_of_a_stopped_run_is_ended(apps, old_store, start):
    app = apps.start("app.py", start, old_store, DEADLINE)
    (exporter,) = exporters(apps)
    cancel(apps, old_store)
    apps.wait_for("log", "canceled")
    assert not alive(exporter)
    assert app.poll() is None


def test_processes_of_all_jobs_end_with_a_cut_off_worker(apps, own_memcached):
    app = apps.start("app.py", "blocked_job", own_memcached.url, STEADY_TTL)
    pids = exporters(apps, count=2)
    own_memcached.freeze()
    assert app.wait(DEADLINE) == 124
    until(lambda: not any(map(alive, pids)), "the jobs' processes to end")


def test_log_names_the_thread_for_which_the_process_ends(apps, old_store):
    app = apps.start("app.py", "start_thread", old_store, DEADLINE)
    exporters(apps)
    cancel(apps, old_store)
    assert app.wait(DEADLINE) == 124
    (report,) = (line for line in apps.read("log").splitlines() if "still running" in line)
    assert "'exporter'" in report
    assert "in export" in report
