"""Write the formats that are new in this release. The earlier releases' `write.py` run first, on the same code."""

import contextlib
import json
import os
import signal
import socket
import sqlite3
import subprocess
import sys
import threading
from pathlib import Path

socket.gethostname = lambda: "app1"  # keep the real host name out of the samples

from discovery.board.cells import ROSTER, pulse_key, read_roster, read_sheet, sheet_key  # noqa: E402
from election import Candidate, LeasePolicy, crash_marks, open_register  # noqa: E402
from politics import Group, Scheduler, TokenWorker  # noqa: E402
from tests.support.servers.memcached import Memcached  # noqa: E402
from tests.support.waiting import until  # noqa: E402

STORE = "sqlite:///leases.db"


def die():
    os.kill(os.getpid(), signal.SIGKILL)


def cancel_and_crash(name):
    """Return a job that is canceled, and whose process dies before it notices."""

    def job(term):
        assert Group(name, store=STORE).cancel()
        die()

    return job


def canceled_iteration():
    worker = TokenWorker(group="canceled", store=STORE, lease_ttl=2, announce=False, iteration_length=0.5)
    worker.process(cancel_and_crash("canceled"))


def canceled_tick():
    jobs = Scheduler("office", store=STORE, lease_ttl=2, announce=False)
    jobs.cron(["@start", "0 0 1 1 *"], name="report")(cancel_and_crash("office/report"))
    jobs.start()
    threading.Event().wait()


def scheduler_announcement():
    """Dump the cells in which a running scheduler announces itself."""

    def announcing_ids():
        roster = register.read(ROSTER)
        ids = list(read_roster(roster.data).revisions) if roster else []
        return [each for each in ids if read_sheet(register.read(sheet_key(each)).data).notices]

    with Memcached() as server, contextlib.closing(open_register(server.url)) as register:
        jobs = Scheduler("office", store=server.url)
        jobs.cron("0 0 1 1 *", name="report")(lambda: None)
        jobs.start()
        (process,) = until(announcing_ids)
        cells = {key: register.read(key).data.hex() for key in (ROSTER, sheet_key(process), pulse_key(process))}
        jobs.stop()
    Path("announcements.json").write_text(json.dumps(cells, indent=1) + "\n")


def crash_mark():
    """Crash while holding a lease that has a mark."""
    Path("marks").mkdir()
    os.environ["RUNTIME_DIRECTORY"] = "marks"
    crash_marks._boot_id = lambda: "sample-boot"  # keep this host's boot ID out of the samples
    Candidate(open_register(STORE), "marked", LeasePolicy(ttl=3600, fast_failover=True)).campaign(60)
    die()


STEPS = [canceled_iteration, canceled_tick, scheduler_announcement, crash_mark]

if __name__ == "__main__":
    if sys.argv[1:]:
        STEPS[int(sys.argv[1])]()
    else:
        for number, step in enumerate(STEPS):  # read from stdin, so that stored tracebacks contain no path
            done = subprocess.run([sys.executable, "-", str(number)], input=Path("write.py").read_bytes())
            assert done.returncode == (0 if step is scheduler_announcement else -signal.SIGKILL)
        with contextlib.closing(sqlite3.connect("leases.db")) as connection:  # checkpoint the write-ahead log
            connection.execute("SELECT count(*) FROM sqlite_master").fetchone()
