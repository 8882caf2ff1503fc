"""A worker that logs its leadership claims, and runs on every release.

    python -m member DIARY NAME '{"store": "memcached://…", "group": "pork", "seconds": 0.2}'

It uses only the first release's API, and the same log format as `tests.support.programs.token_worker`.
"""

import json
import logging
import sys
import time
from typing import Any

from politics import Term, TokenWorker


class Diary(logging.Handler):
    """An event log that many processes append to. It also records log messages."""

    def __init__(self, path: str, name: str) -> None:
        super().__init__()
        self.path, self.name = path, name

    def write(self, event: str, **fields: Any) -> None:
        line = {"t": now(), "who": self.name, "event": event} | fields
        with open(self.path, "ab", buffering=0) as file:
            file.write(json.dumps(line).encode() + b"\n")

    def emit(self, record: logging.LogRecord) -> None:
        self.write("log", level=record.levelname, text=record.getMessage())


def now() -> float:
    """Read the host-wide monotonic clock."""
    return time.clock_gettime(time.CLOCK_BOOTTIME)


class Member(TokenWorker):
    """Works for `seconds` in each iteration, and keeps logging how long its lease is valid."""

    def __init__(self, diary: Diary, seconds: float, **options: Any) -> None:
        super().__init__(**options)
        self.diary, self.seconds = diary, seconds

    def perform(self, term: Term) -> None:
        about = {"group": self.group, "fence": term.fence, "slot": term.iteration}
        self.diary.write("slot", takeover=term.takeover, **about)
        end = now() + self.seconds
        try:
            while (moment := now()) < end:  # read first, so that a delay cannot extend the claim
                if left := term.remaining():
                    self.diary.write("claim", **about | {"t": moment, "until": moment + left})
                term.check()
                term.lost.wait(0.02)
        finally:
            self.diary.write("over", **about)  # before the lease is released


if __name__ == "__main__":
    diary = Diary(*sys.argv[1:3])
    logging.basicConfig(level=logging.INFO, handlers=[diary])
    Member(diary, **json.loads(sys.argv[3])).process()
