"""Ordinary jobs meet ordinary trouble. The application works afterwards, and no process is left suspended.

This file has a few cells of the table, and `test_ordinary_jobs_in_full.py` has the rest.
"""

import json
import sys

import pytest

from tests.support.applications import Applications
from tests.support.programs import ordinary_jobs
from tests.support.waiting import DEADLINE, until

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="only Linux lists child processes")

JOBS = ("run", "polled", "trap", "awaited", "psql", "pool", "fork", "spawn", "forkserver")
STOPS_WHEN_ASKED = ("polled", "awaited")
TROUBLES = ("none", "time_limit", "outage", "sigterm")
MODES = ("process", "start", "isolated")
QUICK_CELLS = [
    ("run", "outage", "start"),
    ("polled", "sigterm", "start"),
    ("trap", "sigterm", "process"),
    ("fork", "time_limit", "start"),
    ("trap", "sigterm", "isolated"),
]


def check_cell(job, trouble, mode, request):
    folder = request.getfixturevalue("tmp_path")
    options = {"grace": DEADLINE if job in STOPS_WHEN_ASKED else 0.5, "isolate_runs": mode == "isolated"}
    if trouble == "outage":
        server = request.getfixturevalue("own_memcached")
        options |= {"store": server.url, "lease_ttl": 6 if mode == "isolated" else 3}
    else:
        options["store"] = request.getfixturevalue("old_store")

    def start(**more):
        return apps.start(ordinary_jobs.__file__, job, mode, json.dumps(options | more))

    with Applications(folder) as apps:
        # 1. The trouble comes while the job's child is at work.
        if trouble == "time_limit":
            app = start(time_limit=4)
            apps.wait_for("events", "slot_failed")
        else:
            app = start()
            until((folder / "working").exists, "the job's child")
        if trouble == "outage":
            server.freeze()
            apps.wait_for("events", "lease_over")
            if job not in STOPS_WHEN_ASKED and mode != "isolated":
                apps.wait_for("log", "without its lease")
            server.thaw()
        if trouble == "sigterm":
            app.terminate()
        if trouble == "sigterm" and mode == "start":
            apps.wait_for("events", "stopped")
            if job in STOPS_WHEN_ASKED:
                until(lambda: apps.states().keys() == {app.pid})

        # 2. If the process exits, it leaves nothing behind, and its service manager restarts it.
        status = expected_exit(job, trouble, mode)
        if status is not None:
            assert app.wait(DEADLINE) == status
            until(lambda: not apps.states())
            app = start()

        # 3. Later runs succeed. They need the same pool, lock directory or table.
        assert "suspended" not in apps.states().values()
        (folder / "release").touch()
        apps.wait_for("events", "slot_done", count=2)
        assert app.poll() is None
        assert "suspended" not in apps.states().values()


def expected_exit(job, trouble, mode):
    """Return the application's exit status, or None if it stays up."""
    if mode == "start" or trouble in ("none", "outage"):
        return None
    if job not in STOPS_WHEN_ASKED and mode != "isolated":
        return 124
    return 0 if trouble == "sigterm" else None


@pytest.mark.parametrize(("job", "trouble", "mode"), QUICK_CELLS)
def test_application_works_afterwards(job, trouble, mode, request):
    check_cell(job, trouble, mode, request)
