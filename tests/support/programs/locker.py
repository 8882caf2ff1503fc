"""A process that takes a lock again and again: `python -m tests.support.programs.locker DIARY STORE KIND [DIES]`.

KIND is `Lock`, `Semaphore` (of two), `read` or `write`. A process that DIES is killed in that of its turns, or later.

Each line in the diary is a moment at which the lock was held: the process, its turn, the kind, the fence, and the
moment on the clock that all processes of a machine share. So one that is paused writes nothing that is not true.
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
    """Work for ever."""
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
        threading.Event().wait(random.random() * 0.1)  # otherwise nobody else would ever get it


if __name__ == "__main__":
    main(*sys.argv[1:])
