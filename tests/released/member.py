"""A worker that runs with each released version, and writes down when it works.

    python -m member DIARY NAME '{"store": "memcached://…", "group": "pork", "seconds": 0.2}'

It uses only what the first released version had. Its diary is that of `tests.support.programs.token_worker`.
"""

import json
import logging
import sys
import time
from typing import Any

from politics import Term, TokenWorker


class Diary(logging.Handler):
    """A file to which many processes append lines, also what they log."""

    def __init__(self, path: str, name: str) -> None:
        super().__init__()
        self.path, self.name = path, name

    def tell(self, event: str, **fields: Any) -> None:
        """Write one line."""
        line = {"t": now(), "who": self.name, "event": event} | fields
        with open(self.path, "ab", buffering=0) as file:
            file.write(json.dumps(line).encode() + b"\n")

    def emit(self, record: logging.LogRecord) -> None:
        """Write what is logged."""
        self.tell("log", level=record.levelname, text=record.getMessage())


def now() -> float:
    """Return the seconds on the clock that all processes of this machine share."""
    return time.clock_gettime(time.CLOCK_BOOTTIME)


class Member(TokenWorker):
    """Works for `seconds` in each slot, as long as it can prove that it leads."""

    def __init__(self, diary: Diary, seconds: float, **options: Any) -> None:
        super().__init__(**options)
        self.diary, self.seconds = diary, seconds

    def perform(self, term: Term) -> None:
        """Say again and again until when this process leads for certain."""
        about = {"group": self.group, "fence": term.fence, "slot": term.iteration}
        self.diary.tell("slot", takeover=term.takeover, **about)
        end = now() + self.seconds
        try:
            while (moment := now()) < end:  # asked before the lease is, so that no delay makes it longer
                if left := term.remaining():
                    self.diary.tell("claim", **about | {"t": moment, "until": moment + left})
                term.check()
                term.lost.wait(0.02)
        finally:
            self.diary.tell("over", **about)  # before the lease is handed over


if __name__ == "__main__":
    diary = Diary(*sys.argv[1:3])
    logging.basicConfig(level=logging.INFO, handlers=[diary])
    Member(diary, **json.loads(sys.argv[3])).process()
