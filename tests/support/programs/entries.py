"""A `Scheduler` with one `@jobs.each` job, whose rows are in a JSON file. A run prints its key, tick and PID.

    python -m tests.support.programs.entries ROWS '{"store": "memory://"}'

The options are passed to `Scheduler`. The first attempt at an entry named "hang" lasts until it is stopped.
"""

import json
import logging
import os
import sys
from pathlib import Path

from politics import Scheduler, Term
from tests.support.waiting import STEADY_TTL


def read_rows() -> dict[str, float | None]:
    rows: dict[str, float | None] = json.loads(Path(sys.argv[1]).read_text())
    return rows


def report(key: str, term: Term) -> None:
    assert term.tick
    print(json.dumps({"key": key, "tick": term.tick.timestamp(), "takeover": term.takeover, "pid": os.getpid()}))
    if key == "hang" and not term.takeover:
        term.lost.wait()


def main() -> None:
    logging.basicConfig(level=logging.INFO, format="%(message)s")
    jobs = Scheduler("shop", lease_ttl=STEADY_TTL, announce=False, **json.loads(sys.argv[2]))
    jobs.each(read_rows, refresh=1, catch_up="all", on_overrun="catch_up")(report)
    jobs.run()


if __name__ == "__main__":
    main()
