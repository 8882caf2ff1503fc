"""Ordinary jobs meet ordinary trouble. The application works afterwards, and no process is left suspended.

The table has a cell for each job, trouble and mode. Each test takes the cells that must end in the same way.
"""

import itertools
import json
import sys

import pytest

from tests.support.applications import Applications
from tests.support.programs import bystanders, ordinary_jobs
from tests.support.servers.postgresql import PostgreSQLServer
from tests.support.waiting import DEADLINE, until

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="only Linux lists child processes")

JOBS = ("run", "polled", "trap", "awaited", "psql", "pool", "fork", "spawn", "forkserver", "own_process")
TROUBLES = ("none", "time_limit", "outage", "sigterm")
MODES = ("process", "start", "isolated")

STOPS_WHEN_ASKED = ("polled", "awaited", "own_process")
BLOCKS = tuple(job for job in JOBS if job not in STOPS_WHEN_ASKED)
WAITS_FOR_A_COMMAND = ("run", "trap", "psql")
WAITS_FOR_A_POOL = tuple(job for job in BLOCKS if job not in WAITS_FOR_A_COMMAND)
ENTRY_POINT_CELLS = {
    ("run", "outage", "start"),
    ("polled", "sigterm", "start"),
    ("trap", "sigterm", "process"),
    ("fork", "time_limit", "start"),
    ("trap", "sigterm", "isolated"),
}


def cells(trouble, jobs, modes):
    """Return a part of the table, as the parameters `job` and `mode`."""
    return [pytest.param(job, mode, marks=marks_of(job, trouble, mode)) for job, mode in itertools.product(jobs, modes)]


def marks_of(job, trouble, mode):
    """Leave two thirds of the cells to the nightly run. The rest still has every pair of a job, trouble and mode."""
    if (job, trouble, mode) in ENTRY_POINT_CELLS:
        return [pytest.mark.entry_point]
    if MODES.index(mode) == (JOBS.index(job) + TROUBLES.index(trouble)) % len(MODES):
        return []
    return [pytest.mark.nightly]


class Application:
    """The program `ordinary_jobs.py`, with one job in one mode."""

    def __init__(self, apps, job, mode):
        self.apps = apps
        self.process = None
        self._arguments = (ordinary_jobs.__file__, job, mode)
        self._options = {"grace": 0.5, "isolate_runs": mode == "isolated"}
        if job in STOPS_WHEN_ASKED:
            self._options["grace"] = DEADLINE

    def start(self, store, **options):
        self.process = self.apps.start(*self._arguments, json.dumps(self._options | {"store": store} | options))

    def start_working(self, store, **options):
        """Start it, and wait until the job's child is at work."""
        self.start(store, **options)
        until((self.apps.folder / "working").exists, "the job's child")

    def exceed_time_limit(self, store):
        self.start(store, time_limit=4)
        self.apps.wait_for("events", "slot_failed")

    def assert_exits_and_leaves_nothing(self, status):
        assert self.process.wait(DEADLINE) == status
        until(lambda: not self.apps.states(), "its children to end")

    def assert_later_runs_succeed(self):
        """They need the same pool, lock directory or table as the run that met the trouble."""
        self.assert_nothing_stays_suspended()
        (self.apps.folder / "release").touch()
        self.apps.wait_for("events", "slot_done", count=2)
        assert self.process.poll() is None
        self.assert_nothing_stays_suspended()

    def assert_nothing_stays_suspended(self):
        """A run under pauses suspends processes too, but only for a moment."""
        until(lambda: "suspended" not in self.apps.states().values())


@pytest.fixture(scope="session")
def prices_database():
    with PostgreSQLServer() as server:
        server.sql("CREATE TABLE prices (cents int)")
        yield server


@pytest.fixture
def apps(tmp_path):
    with Applications(tmp_path) as apps:
        yield apps


@pytest.fixture
def app(apps, job, mode, request, monkeypatch):
    if job == "psql":
        server = request.getfixturevalue("prices_database")
        monkeypatch.setenv("PGHOST", server.host)
        monkeypatch.setenv("PGPORT", str(server.port))
        monkeypatch.setenv("PGUSER", "postgres")
    return Application(apps, job, mode)


@pytest.mark.parametrize(("job", "mode"), cells("none", JOBS, MODES))
def test_undisturbed_job_succeeds(app, old_store):
    app.start_working(old_store)
    app.assert_later_runs_succeed()


# The time limit.


@pytest.mark.parametrize(
    ("job", "mode"),
    cells("time_limit", STOPS_WHEN_ASKED, MODES) + cells("time_limit", BLOCKS, ["start", "isolated"]),
)
def test_application_stays_up_after_a_time_limit(app, old_store):
    app.exceed_time_limit(old_store)
    app.assert_later_runs_succeed()


@pytest.mark.parametrize(("job", "mode"), cells("time_limit", BLOCKS, ["process"]))
def test_process_exits_if_a_thread_ignores_its_time_limit(app, old_store):
    app.exceed_time_limit(old_store)
    app.assert_exits_and_leaves_nothing(124)
    app.start(old_store)
    app.assert_later_runs_succeed()


# A store outage.


@pytest.mark.parametrize(("job", "mode"), cells("outage", STOPS_WHEN_ASKED + WAITS_FOR_A_COMMAND, ["process", "start"]))
def test_thread_that_can_be_stopped_rejoins_after_an_outage(app, apps, own_memcached):
    app.start_working(own_memcached.url, lease_ttl=3)
    own_memcached.freeze()
    apps.wait_for("events", "slot_interrupted")
    own_memcached.thaw()
    app.assert_later_runs_succeed()


@pytest.mark.parametrize(("job", "mode"), cells("outage", WAITS_FOR_A_POOL, ["process"]))
def test_process_exits_if_a_thread_blocks_in_an_outage(app, own_memcached):
    app.start_working(own_memcached.url, lease_ttl=3)
    own_memcached.freeze()
    app.assert_exits_and_leaves_nothing(124)
    own_memcached.thaw()
    app.start(own_memcached.url, lease_ttl=3)
    app.assert_later_runs_succeed()


@pytest.mark.parametrize(("job", "mode"), cells("outage", WAITS_FOR_A_POOL, ["start"]))
def test_blocked_thread_of_an_application_runs_on_through_an_outage(app, apps, own_memcached):
    app.start_working(own_memcached.url, lease_ttl=3)
    own_memcached.freeze()
    apps.wait_for("events", "lease_over")
    apps.wait_for("log", "may overlap")
    own_memcached.thaw()
    app.assert_later_runs_succeed()


@pytest.mark.parametrize(("job", "mode"), cells("outage", JOBS, ["isolated"]))
def test_isolated_job_runs_again_after_an_outage(app, apps, own_memcached):
    app.start_working(own_memcached.url, lease_ttl=6)
    own_memcached.freeze()
    apps.wait_for("events", "lease_over")
    own_memcached.thaw()
    app.assert_later_runs_succeed()


# SIGTERM. In the mode `start`, the application stops its worker, stays up, and starts the worker again.


@pytest.mark.parametrize(
    ("job", "mode"), cells("sigterm", STOPS_WHEN_ASKED, ["process"]) + cells("sigterm", JOBS, ["isolated"])
)
def test_sigterm_exits_with_0_if_the_job_can_be_stopped(app, old_store):
    app.start_working(old_store)
    app.process.terminate()
    app.assert_exits_and_leaves_nothing(0)
    app.start(old_store)
    app.assert_later_runs_succeed()


@pytest.mark.parametrize(("job", "mode"), cells("sigterm", BLOCKS, ["process"]))
def test_sigterm_exits_with_124_if_a_thread_blocks(app, old_store):
    app.start_working(old_store)
    app.process.terminate()
    app.assert_exits_and_leaves_nothing(124)
    app.start(old_store)
    app.assert_later_runs_succeed()


@pytest.mark.parametrize(("job", "mode"), cells("sigterm", STOPS_WHEN_ASKED, ["start"]))
def test_stop_ends_the_children_of_a_job_that_returns(app, apps, old_store, job):
    app.start_working(old_store)
    app.process.terminate()
    apps.wait_for("events", "stopped")
    helpers = 2 if job == "own_process" else 0  # Python's fork server and resource tracker
    until(lambda: len(apps.states()) == 1 + helpers, "its children to end")
    app.assert_later_runs_succeed()


@pytest.mark.parametrize(("job", "mode"), cells("sigterm", BLOCKS, ["start"]))
def test_worker_starts_again_after_stop_has_abandoned_its_job(app, apps, old_store):
    app.start_working(old_store)
    app.process.terminate()
    apps.wait_for("events", "stopped")
    app.assert_later_runs_succeed()


# Whose process is whose, when `process()` exits with a job still running. The rows are described in `bystanders.py`.


def exit_during_a_job(apps, row):
    process = apps.start(bystanders.__file__, row)
    until((apps.folder / "blocked").exists, "the second run")
    process.terminate()
    assert process.wait(DEADLINE) == 124


@pytest.mark.parametrize("row", bystanders.OUTLIVE_THE_EXIT)
def test_exit_ends_the_jobs_command_and_spares_a_bystander(apps, row):
    exit_during_a_job(apps, row)
    bystander = int(apps.read("bystander"))
    until(lambda: apps.states() == {bystander: "running"}, "only the bystander to be left")


@pytest.mark.parametrize("row", bystanders.SERVE_AN_EXIT_HANDLER)
def test_exit_handler_can_use_a_manager(apps, row):
    exit_during_a_job(apps, row)
    assert apps.read("saved") == "7"
    until(lambda: not apps.states(), "every process to end")


@pytest.mark.parametrize("row", bystanders.END_WITH_THE_EXIT)
def test_exit_leaves_no_pool_or_daemon_behind(apps, row):
    exit_during_a_job(apps, row)
    until(lambda: not apps.states(), "every process to end")
