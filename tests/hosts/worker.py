"""The chaos worker. Its job appends lines to a file that `FenceGuard` protects.

    python -m tests.hosts.worker DIARY NAME '{"store": "memcached://…", "group": "pork", "seconds": 0.5}'

A slot's duration is random, with a mean of `seconds`. `lock_threads` adds a `crowd`.
"""

import json
import logging
import random
import sys
from pathlib import Path

from election import FenceGuard, StaleFence
from politics import Term
from tests.hosts.crowd import Crowd
from tests.support.programs.token_worker import STEP, WORKS, Diarist, Diary, DiaryHandler, now


def write_with_fence(worker: Diarist, term: Term) -> None:
    """Check, sleep and append in a loop. A worker that is paused during the sleep resumes with a stale token."""
    end = now() + random.Random(f"{worker.name} {term.iteration}").uniform(0, 2) * worker.seconds
    guard, folder = FenceGuard(worker.group), worker.diary.path.parent
    while now() < end:
        term.check()
        term.lost.wait(STEP)
        try:
            with guard.locked(folder, term.fence), (folder / "effects").open("a") as file:
                file.write(f"{term.fence} {term.iteration} {worker.name}\n")
            worker.write("effect", slot=term.iteration, fence=term.fence)
        except StaleFence:
            worker.write("fenced off", slot=term.iteration, fence=term.fence)


WORKS["fenced"] = write_with_fence

if __name__ == "__main__":
    diary, name, options = Diary(Path(sys.argv[1])), sys.argv[2], json.loads(sys.argv[3])
    logging.basicConfig(level=logging.INFO, handlers=[DiaryHandler(diary, name)])
    Crowd(diary, name, options["store"]).start(options.pop("lock_threads", 0))
    try:
        Diarist(diary, name, work="fenced", **options).process()
    finally:
        diary.write(name, "exit")
