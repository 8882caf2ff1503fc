"""The worker of `chaos --job`. Its job and a command append to a file with no guard, and never check the lease.

    python -m tests.hosts.unchecked_worker DIARY NAME '{"store": "memcached://…", "group": "pork", "seconds": 3}'

A run takes at least `seconds`. See `writes` for the file.
"""

import functools
import json
import logging
import subprocess
import sys
import time
from pathlib import Path

from election import Event
from election.events import EventKind
from politics import Term
from tests.hosts import writes
from tests.hosts.crowd import Crowd
from tests.support.programs.token_worker import STEP, Diarist, Diary, DiaryHandler

SCRIPT = f'for _ in $(seq "$1"); do echo "$2 {writes.COMMAND}" >> "$3"; sleep {STEP}; done'
"""Takes the number of writes, the fencing token and the file."""
IGNORE_SIGTERM = 'trap "" TERM; '
"""For an isolated run. After a shutdown, a thread's command gets 2 s for SIGTERM, which is longer than this lease."""


def write_without_checking(script: str, path: Path, steps: int, term: Term) -> None:
    """Write at least `steps` times, beside a command that does the same. Neither stops because the other has died."""
    with subprocess.Popen(["sh", "-c", script, "sh", str(steps), str(term.fence), path]) as command:
        while steps > 0 or command.poll() is None:
            writes.append(path, term.fence, writes.JOB)
            time.sleep(STEP)
            steps -= 1


class UncheckedWorker(Diarist):
    """Adds its elections to the job's file."""

    def on_elected(self, term: Term) -> None:
        if term.valid:
            writes.append(self.diary.path.with_name(writes.FILE), term.fence, writes.ELECTION)
        super().on_elected(term)

    def on_event(self, event: Event) -> None:
        """Log each slot here, because a run may be killed before it reaches the job."""
        if event.kind is EventKind.SLOT_STARTED:
            self.write("slot", slot=event.slot, takeover=event.takeover, fence=event.fence)


def main() -> None:
    diary = Diary(Path(sys.argv[1]))
    name = sys.argv[2]
    logging.basicConfig(level=logging.INFO, handlers=[DiaryHandler(diary, name)])
    options = json.loads(sys.argv[3])
    Crowd(diary, name, options["store"]).start(options.pop("lock_threads", 0))
    worker = UncheckedWorker(diary, name, **options)
    script = IGNORE_SIGTERM + SCRIPT if options["isolate_runs"] else SCRIPT
    steps = round(worker.seconds / STEP)
    job = functools.partial(write_without_checking, script, diary.path.with_name(writes.FILE), steps)
    try:
        worker.process(job)
    finally:
        diary.write(name, "exit")


if __name__ == "__main__":
    main()
