"""Several scheduled jobs shared by several hosts. Each tick of each job runs on one host.

    export POLITICS_STORE=memcached://cache.example.com
    python examples/shop_jobs.py             # on every host
    politics run examples/shop_jobs.py:jobs  # the same, under systemd

Start it twice without arguments to watch two processes share the jobs. If you kill one during `drain`, the other reruns
that tick within one and a half leases, with `term.takeover` set. For the first minute of a new store, the history is
unknown, so `term.takeover` is set for every tick.

1. A job receives its tick, so a bill gets the right date however late it is written.
2. A long job watches `term.lost` and stops when it is set. An async job is cancelled.
3. A side effect that must not repeat needs an idempotency key derived from the tick. `term.fence` does not prevent
   repeats; it rejects a replaced leader. `nightly_report.py` uses both.
"""

import argparse
import asyncio
import logging
import os

from politics import Scheduler, Term

jobs = Scheduler("shop")


@jobs.cron("0 3 * * *", timezone="Europe/Berlin", deadline=6 * 3600)
def bill(term: Term) -> None:
    """Write the night's bills. The run is skipped if it cannot start by 09:00."""
    report(f"writes the bills of {term.local_tick:%d %B}")


@jobs.cron("* * * * * *", on_error="retry")
def drain(term: Term) -> None:
    """Empty the queue of orders."""
    report("checks for an interrupted order" if term.takeover else "takes the next order")
    term.lost.wait(0.5)  # simulates work
    term.check()


@jobs.every(2, catch_up="skip")
async def measure(term: Term) -> None:
    """Take a measurement. Missed ticks are skipped."""
    await asyncio.sleep(0.1)  # simulates work
    report(f"measured at {term.tick:%H:%M:%S}")


def report(text: str) -> None:
    """Print a message with this process's pid."""
    print(f"PID ({os.getpid()}) {text}", flush=True)


def main() -> None:
    """Run the jobs until Ctrl-C."""
    parser = argparse.ArgumentParser(description="Run the jobs of a shop.")
    parser.add_argument("--store", metavar="URL", help="the lease store (default: $POLITICS_STORE)")
    options = parser.parse_args()
    logging.basicConfig(level=logging.WARNING, format="%(asctime)s %(message)s")
    jobs.configure(store=options.store)
    jobs.run()


if __name__ == "__main__":
    main()
