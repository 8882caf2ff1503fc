"""A resumable job in real processes: in a thread, under gevent and isolated, and what `politics status` shows of it."""

import json
import sys

import pytest

from tests.support.applications import Applications
from tests.support.processes import run
from tests.support.waiting import until

APP = """
import os
if os.environ["GEVENT"]:
    import gevent.monkey
    gevent.monkey.patch_all()
import signal, threading
from pathlib import Path
from politics import Retry, Scheduler, resumable

jobs = Scheduler("shop", store="sqlite:///store.db", isolate_runs=bool(os.environ["ISOLATE"]), announce=False)

def happens(event):
    is_new = not Path(event).exists()
    Path(event).touch()
    return is_new

@jobs.cron(["@start", "@yearly"], on_error=Retry(retries=1, backoff=0.01))
@resumable(lambda: range(1000, 1010))
def bill(customer, term):
    if customer == 1002 and happens("error"):
        if jobs.isolate_runs:
            os.kill(os.getpid(), signal.SIGKILL)
        raise ConnectionError
    if customer == 1005 and happens("waiting"):
        term.lost.wait()
        return
    if customer == 1008 and not Path("fixed").exists():
        raise ConnectionError
    with open("ledger", "a") as ledger:
        print(customer, file=ledger)

if __name__ == "__main__":
    jobs.run()
"""


@pytest.mark.parametrize(("isolate", "gevent"), [("", ""), ("isolated", ""), ("isolated", "gevent")])
def test_job_continues_after_an_error_a_deployment_and_a_fix(tmp_path, monkeypatch, isolate, gevent):
    def status(*options):
        command = [sys.executable, "-m", "politics", "status", "shop/bill", "--store", "sqlite:///store.db", *options]
        return run(*command, cwd=tmp_path)

    monkeypatch.setenv("ISOLATE", isolate)
    monkeypatch.setenv("GEVENT", gevent)
    (tmp_path / "app.py").write_text(APP)
    with Applications(tmp_path) as apps:
        first = apps.start("app.py")
        until((tmp_path / "waiting").exists)
        assert "5 of 10 items done\n" in status()
        first.terminate()
        until(lambda: first.poll() is not None)
        apps.start("app.py")
        until(lambda: "no retries are left" in apps.read("log"))
        until(lambda: "to repair: politics retry shop/bill" in status() and "item 1008" in status())
        (row,) = json.loads(status("--json"))
        assert (row["progress"], row["item"]) == ({"done": 8, "total": 10}, "1008")
        assert apps.read("ledger").split() == [str(customer) for customer in range(1000, 1008)]

        (tmp_path / "fixed").touch()
        run(sys.executable, "-m", "politics", "retry", "shop/bill", "--store", "sqlite:///store.db", cwd=tmp_path)
        assert apps.read("ledger").split() == [str(customer) for customer in range(1000, 1010)]
