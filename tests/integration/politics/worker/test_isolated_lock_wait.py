"""An isolated run that is canceled while it waits for a lock is stopped like a loop, and not killed."""

import sys

from politics import Group, Lock, run_history
from tests.support.processes import running
from tests.support.waiting import until

RECOUNT = """
import time
from politics import Lock, TokenWorker


class Recount(TokenWorker):
    group = "recount"
    iteration_length = 600
    isolate_runs = True
    announce = False
    grace = 5

    def perform(self):
        try:
            print("recounting", flush=True)
            with Lock("stock"):
                print("ended: counted", flush=True)
        finally:
            time.sleep(0.5)  # a run that is being killed does not last this long
            print("ended: cleaned up", flush=True)
"""


def test_canceled_run_cleans_up_and_records_its_line(tmp_path, old_store):
    script = tmp_path / "recount.py"
    script.write_text(RECOUNT)
    command = (sys.executable, "-m", "politics", "run", script, "--store", old_store)
    with Lock("stock", store=old_store), running(*command) as worker:
        worker.line("recounting")
        assert Group("recount", store=old_store).cancel()
        (run,) = until(lambda: run_history("recount", store=old_store))
        assert (run.where or "").endswith("in perform")
        assert "cleaned up" in worker.line("ended:")
