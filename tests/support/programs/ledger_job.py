"""A job that follows a plan, and notes in a ledger what it has done. Run as `KIND FOLDER STORE ON_FAILOVER TTL`.

The folder's file `plan` has one word for each run. Further runs succeed.
"""

import sys
from pathlib import Path

from politics import Scheduler, TokenWorker

NAME = "shop/job"
OVERRUN_SECONDS = 150

SCRIPT = """
cd "$0"
step=$(sed -n "$(($(grep -c start ledger) + 1))p" plan)
echo start >> ledger
case $step in
    raise) exit 3;;
    hang) while kill -0 $PPID; do sleep 0.1; done; exit 1;;
    overrun) until [ -e finish ]; do sleep 0.1; done;;
esac
echo done >> ledger
"""
"""The same job for `politics lock -- sh -c SCRIPT FOLDER`. Its overrun lasts until the file `finish` exists."""


def follow_plan(folder, term):
    def note(word):
        with (folder / "ledger").open("a") as ledger:
            ledger.write(f"{word}\n")

    earlier_runs = (folder / "ledger").read_text().count("start")
    steps = (folder / "plan").read_text().split()[earlier_runs:]
    step = steps[0] if steps else "succeed"
    note("start")
    if step == "raise":
        raise OSError("the printer is on fire")
    if step == "hang":
        term.lost.wait()
        term.check()
    if step == "overrun":
        term.lost.wait(OVERRUN_SECONDS)
    note("done")


def make_worker(kind, folder, *, seconds, cron, on_failover, time_limit=None, **options):
    """Return a worker whose job runs at its start, and then every `seconds` or by the `cron` expression."""
    job_options = {"on_failover": on_failover, "time_limit": time_limit}
    if kind == "Scheduler":
        jobs = Scheduler("shop", announce=False, **options)
        jobs.cron(["@start", cron], name="job", **job_options)(lambda term: follow_plan(folder, term))
        return jobs

    class Job(TokenWorker):
        def perform(self, term):
            follow_plan(folder, term)

    timing = {"iteration_length": seconds} if kind == "iteration_length" else {"schedule": ["@start", cron]}
    return Job(group=NAME, announce=False, **timing, **job_options, **options)


def main(kind, folder, store, on_failover, ttl):
    rarely = {"seconds": 86_400, "cron": "0 0 29 2 *"}
    worker = make_worker(kind, Path(folder), **rarely, on_failover=on_failover, store=store, lease_ttl=float(ttl))
    if kind == "Scheduler":
        worker.run()
    else:
        worker.process()


if __name__ == "__main__":
    main(*sys.argv[1:])
