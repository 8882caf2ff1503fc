"""A process that acquires a lock in a loop: `python -m tests.support.programs.locker DIARY STORE KIND [DIES]`.

KIND is `Lock`, `Semaphore` (two permits), `read` or `write`. With DIES, the process kills itself while it holds the
lock, in that turn or a later one.

Each log line is `[pid, turn, kind, fence, time]`. The time is read before the lease is checked, so the line is true
even if the process is paused before writing it.
"""

import itertools
import json
import os
import random
import signal
import sys
import threading

from election import LeadershipLost, Lock, ReadWriteLock, Semaphore
from election.clock import SystemClock

TTL = 1.0


def main(path: str, store: str, kind: str, dies: str = "0") -> None:
    both = ReadWriteLock("x", store=store, ttl=TTL)
    lock = {"Semaphore": Semaphore("x", 2, store=store, ttl=TTL), "read": both.read, "write": both.write}.get(kind)
    diary, clock = os.open(path, os.O_WRONLY | os.O_APPEND), SystemClock()
    for turn in itertools.count(1):
        try:
            with lock or Lock("x", store=store, ttl=TTL) as term:
                for _ in range(3):
                    now = clock.now()
                    term.check()
                    os.write(diary, json.dumps([os.getpid(), turn, kind, term.fence, now]).encode() + b"\n")
                    if 0 < int(dies) <= turn:
                        os.kill(os.getpid(), signal.SIGKILL)
                    threading.Event().wait(random.random() * 0.01)
        except LeadershipLost:
            pass
        threading.Event().wait(random.random() * 0.1)  # give the other processes a chance


if __name__ == "__main__":
    main(*sys.argv[1:])
