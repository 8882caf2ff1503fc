"""A service under `run_while_leading` never works beside the next leader, and never keeps the lease without working."""

import contextlib
import threading

import pytest

from election import BadPolicy, ask_to_resign, look, open_register
from election.record import State
from politics.leading import WhileLeading
from tests.support.applications import Applications
from tests.support.commands import politics
from tests.support.waiting import DEADLINE, until

PROGRAM = """
{patch}
import atexit, logging, os, sys, threading, time
from concurrent.futures import ThreadPoolExecutor
from election import look, open_register
from election.clock import SystemClock
from election.testing import FaultyStore
from politics.leading import WhileLeading, run_while_leading

logging.basicConfig(level=logging.INFO)
options = dict(store=sys.argv[1], lease_ttl=600, announce=False)

def forever():
    while True:
        time.sleep(0.05)

def nothing():
    pass

def in_thread(daemon=False):
    threading.Thread(target=forever, daemon=daemon, name="sender").start()

def started(action=nothing):
    def start():
        action()
        print("service started", flush=True)
    return start

def apscheduler(job, **options):
    from apscheduler.schedulers.background import BackgroundScheduler
    from politics.integrations.apscheduler import run_on_leader

    scheduler = BackgroundScheduler()
    run_on_leader(scheduler, "paging", exit_after_term=True, **options)
    scheduler.add_job(job, misfire_grace_time=None)
    scheduler.start()
    return scheduler

link = FaultyStore(SystemClock()).link()
cut_off = dict(options, store=link, lease_ttl=3)

def cut_and_work():
    link.cut = True
    forever()

{main}
"""
GEVENT = "from gevent import monkey; monkey.patch_all(); import gevent"
EVENTLET = "import warnings; warnings.simplefilter('ignore'); import eventlet; eventlet.monkey_patch()"


@pytest.fixture
def register(old_store):
    with contextlib.closing(open_register(old_store)) as register:
        yield register


@pytest.fixture
def apps(tmp_path):
    with Applications(tmp_path) as apps:
        yield apps


@pytest.fixture
def launch(apps, old_store):
    return lambda main, patch="": apps.start("-c", PROGRAM.format(main=main, patch=patch), old_store)


@pytest.fixture
def stuck():
    """A function that blocks until the test is over."""
    over = threading.Event()
    yield over.wait
    over.set()


def state(register):
    return look(register, "paging").state


@pytest.mark.parametrize(
    ("start", "stop", "patch"),
    [
        pytest.param("started(in_thread)", "nothing", "", id="thread"),
        pytest.param("lambda: (started()(), forever())", "nothing", "", id="start", marks=pytest.mark.nightly),
        pytest.param("started()", "forever", "", id="stop", marks=pytest.mark.nightly),
        pytest.param(
            "started(threading.Timer(600, print).start)", "nothing", "", id="timer", marks=pytest.mark.nightly
        ),
        pytest.param("started(lambda: gevent.spawn(forever))", "nothing", GEVENT, id="greenlet"),
        pytest.param(
            "started(lambda: gevent.spawn_later(600, print))", "nothing", GEVENT, id="later", marks=pytest.mark.nightly
        ),
        pytest.param("started(in_thread)", "nothing", EVENTLET, id="eventlet", marks=pytest.mark.nightly),
    ],
)
def test_process_ends_without_a_release_if_the_service_goes_on(apps, launch, register, start, stop, patch):
    process = launch(f"run_while_leading('paging', {start}, {stop}, grace=0.2, **options)", patch)
    apps.wait_for("log", "service started")
    ask_to_resign(register, "paging")
    assert process.wait(DEADLINE) == 124
    assert state(register) is State.HELD


def test_threads_of_a_failed_start_end_with_the_process(apps, launch, register):
    process = launch("run_while_leading('paging', lambda: (in_thread(), 1 / 0), nothing, grace=0.2, **options)")
    assert process.wait(DEADLINE) == 124
    assert state(register) is State.HELD
    assert "ZeroDivisionError" in apps.read("log")


@pytest.mark.parametrize("patch", ["", pytest.param(GEVENT, marks=pytest.mark.nightly)], ids=["threads", "gevent"])
def test_idle_pool_and_earlier_thread_do_not_end_the_process(apps, launch, register, patch):
    main = """
in_thread(daemon=True)
pool = ThreadPoolExecutor(1)
run_while_leading("paging", started(lambda: pool.submit(nothing).result()), nothing, **options)"""
    process = launch(main, patch)
    apps.wait_for("log", "service started")
    ask_to_resign(register, "paging")
    apps.wait_for("log", "service started", count=2)
    process.terminate()
    assert process.wait(DEADLINE) == 0
    assert state(register) is State.OPEN


def test_daemon_thread_keeps_the_lease_until_the_process_exits(apps, launch, register):
    main = """
run_while_leading("paging", started(lambda: in_thread(daemon=True)), nothing, **options)
print("afterwards", look(open_register(sys.argv[1]), "paging").state.value)"""
    process = launch(main)
    apps.wait_for("log", "service started")
    process.terminate()
    assert process.wait(DEADLINE) == 0
    assert "afterwards held" in apps.read("log")
    assert state(register) is State.OPEN


@pytest.mark.nightly
def test_thread_that_outlasts_a_shutdown_does_not_keep_the_process_alive(apps, launch):
    process = launch("run_while_leading('paging', started(in_thread), nothing, grace=0.2, **options)")
    apps.wait_for("log", "service started")
    process.terminate()
    assert process.wait(DEADLINE) == 124


@pytest.mark.nightly
@pytest.mark.parametrize(
    "main",
    [
        pytest.param(
            "run_while_leading('paging', lambda: setattr(link, 'cut', True), forever, grace=600, **cut_off)",
            id="service",
        ),
        pytest.param("apscheduler(cut_and_work, **cut_off); forever()", id="APScheduler"),
    ],
)
def test_process_ends_when_its_lease_expires(launch, main):
    assert launch(main).wait(DEADLINE) == 124


@pytest.mark.parametrize(
    ("main", "left"),
    [
        pytest.param(
            "run_while_leading('paging', started(), nothing, exit_after_term=True, **options)",
            State.OPEN,
            id="foreground",
        ),
        pytest.param(
            "WhileLeading('paging', started(in_thread), nothing, exit_after_term=True, **options).start(); forever()",
            State.HELD,
            id="background with a thread",
        ),
        pytest.param("apscheduler(started(), **options); forever()", State.OPEN, id="APScheduler"),
    ],
)
def test_exit_after_term_releases_the_lease_only_if_nothing_runs(apps, launch, register, main, left):
    process = launch(main)
    apps.wait_for("log", "service started")
    ask_to_resign(register, "paging")
    assert process.wait(DEADLINE) == 124
    assert state(register) is left


def test_exit_after_term_does_not_apply_to_a_shutdown(apps, launch, register):
    process = launch("run_while_leading('paging', started(), nothing, exit_after_term=True, **options)")
    apps.wait_for("log", "service started")
    process.terminate()
    assert process.wait(DEADLINE) == 0
    assert state(register) is State.OPEN


def test_exit_after_term_must_be_a_bool():
    with pytest.raises(BadPolicy, match="exit_after_term"):
        WhileLeading("paging", print, print, exit_after_term="false")


def in_background(store, start, stop, **options):
    return WhileLeading("paging", start, stop, store=store, grace=0.1, announce=False, **options)


@pytest.mark.parametrize("ending", ["handover", "shutdown"])
def test_background_start_that_never_returns_gives_up_the_lease(old_store, register, stuck, ending):
    has_started = threading.Event()
    with in_background(old_store, lambda: (has_started.set(), stuck()), lambda: None, lease_ttl=600) as service:
        until(has_started.is_set)
        if ending == "handover":
            ask_to_resign(register, "paging")
        else:
            service.stop()
        until(lambda: state(register) is State.OPEN)


def test_background_stop_that_hangs_keeps_the_lease_and_fails_the_check(old_store, register, stuck):
    has_started = threading.Event()
    with in_background(old_store, has_started.set, stuck, lease_ttl=6):
        until(has_started.is_set)
        ask_to_resign(register, "paging")
        until(lambda: look(register, "paging").note.get("failures"))
        outcome = politics("status", "--check", "paging", "--store", old_store)
        assert state(register) is State.HELD
    assert outcome.status != 0
    assert "stop has not returned" in outcome.out
