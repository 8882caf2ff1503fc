"""Write the forms that are new in 2.2.0. Each function in `SAMPLES` fills a fake store, whose cells become one file."""

import json
import logging
import socket
from pathlib import Path

from election.runtime import process_tags
from politics import Scheduler, resumable
from politics.testing import Rehearsal


def last_success(test):
    """Both jobs succeed at 00:01. At 00:02 one fails, and the other returns because its scheduler stops."""
    jobs = Scheduler("shop")

    @jobs.cron("* * * * *")
    def failed(term):
        if term.tick.minute == 2:
            raise OSError("disk full")

    @jobs.cron("* * * * *")
    def stopped(term):
        if term.tick.minute == 2:
            term.lost.wait()

    with jobs:
        test.clock.advance(130)


def kept_failures(test):
    """A job fails in the first 5 of 150 runs. Its history has their line, and says that no failure was dropped."""
    jobs = Scheduler("shop")

    @jobs.every(1)
    def send(term):
        if term.tick.minute == 0 and term.tick.second <= 5:
            raise OSError("no stamps")

    with jobs:
        test.clock.advance(150.5)


def progress(test):
    """Two resumable jobs start at 00:01, and are stopped at their fourth item. One has keys too long to store."""
    jobs = Scheduler("shop")
    for name, width in [("short", 1), ("long", 200)]:

        @jobs.cron("1 0 * * *", name=name)
        @resumable(lambda: range(6), key=lambda number, width=width: str(number) * width)
        def job(number, term):
            if number == 3:
                term.lost.wait()

    with jobs:
        test.clock.advance(70)


SAMPLES = [
    kept_failures,
    last_success,
    progress,
]

if __name__ == "__main__":
    logging.disable()
    socket.gethostname = lambda: "app1"  # keep the real host name out of the samples
    process_tags._read_own_tag = lambda: "0123456789ab"  # a process on another host, wherever the tests run
    for fill in SAMPLES:
        with Rehearsal() as test:
            fill(test)
            cells = {key: cell.data.hex() for key, cell in test.store.cells.items()}
        Path(f"{fill.__name__}.json").write_text(json.dumps(cells, indent=1) + "\n")
