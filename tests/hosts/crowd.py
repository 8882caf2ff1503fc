"""Threads that take locks beside a chaos worker, as a web server's would. They log each lock to `holds`.

Half of the exclusive locks have `strict_timeout`, and compete for the same names as the others.

`python -m tests.hosts.crowd DIARY NAME STORE THREADS` runs a crowd without a worker. The last release must run it.
"""

import logging
import random
import sys
import threading
import time
import traceback
from pathlib import Path

from election import Lock, NotElected, ReadWriteLock, StoreUnavailable
from election.batching import BatchFailed
from election.locks.lock import LockCandidate  # this program also runs on the last release
from tests.hosts import holds
from tests.hosts.report import TTL
from tests.support.programs.token_worker import Diary, now

BURST_INTERVAL_SECONDS = 0.7
"""Idle threads all start at the same moment, so that their requests are combined without keeping the CPU busy."""
ORDERS = 40
"""The number of names that all hosts compete for, beside those that are new in each burst."""


class Crowd:
    """The threads of one worker's process. They run until it exits."""

    def __init__(self, diary: Diary, name: str, store: str) -> None:
        self._diary = diary
        self._name = name
        self._path = diary.path.with_name(holds.FILE)
        self._options = {"store": store, "ttl": TTL, "timeout": TTL / 2}
        self._catalog = ReadWriteLock("catalog", **self._options)

    def start(self, threads: int) -> None:
        """Start this many threads."""
        self._log_failed_batches()
        self._log_openings()
        for number in range(threads):
            threading.Thread(target=self._run, args=[f"{self._name}/{number}"], daemon=True).start()

    def _log_failed_batches(self) -> None:
        """Log each swap whose batch fails, which the library handles in silence."""
        initialize = BatchFailed.__init__

        def log_and_initialize(*args: object, **kwargs: object) -> None:
            self._diary.write(self._name, "batch failed")
            initialize(*args, **kwargs)

        BatchFailed.__init__ = log_and_initialize

    def _log_openings(self) -> None:
        """Log each lease that is freed after a strict lock has given up on it."""
        open_if_expired = LockCandidate.open_if_expired

        def open_and_log(candidate: LockCandidate) -> bool:
            was_opened = open_if_expired(candidate)
            if was_opened:
                self._diary.write(self._name, "lock opened")
            return was_opened

        LockCandidate.open_if_expired = open_and_log

    def _run(self, who: str) -> None:
        rng = random.Random(who)
        while True:
            time.sleep(-now() % BURST_INTERVAL_SECONDS)
            try:
                self._hold(self._choose_lock(rng), who, rng)
            except Exception as exc:  # noqa: BLE001 - it fails the run
                is_expected = isinstance(exc, NotElected | StoreUnavailable) and not isinstance(exc, BatchFailed)
                if not is_expected:
                    self._diary.write(who, "lock raised", traceback=traceback.format_exc())

    def _choose_lock(self, rng: random.Random) -> Lock:
        burst = round(now() / BURST_INTERVAL_SECONDS)
        is_strict = rng.random() < 0.5
        known = Lock(f"order-{rng.randrange(ORDERS)}", strict_timeout=is_strict, **self._options)
        new = Lock(f"order-{burst}-{rng.randrange(4)}", strict_timeout=is_strict, **self._options)
        (lock,) = rng.choices([known, new, self._catalog.read, self._catalog.write], weights=[40, 6, 5, 1])
        return lock

    def _hold(self, lock: Lock, who: str, rng: random.Random) -> None:
        term = lock.acquire()
        try:
            since = now()  # read first, so that a delay cannot extend the hold
            remaining = term.remaining()
            if not remaining:
                return
            # If this process is killed, paused or cut off, the lock is its own until this deadline.
            hold = holds.Hold(lock.name, who, term.fence, since, since + remaining, lock is self._catalog.read)
            holds.append(self._path, hold)
            (seconds,) = rng.choices([TTL / 20, 1.2 * TTL], weights=[19, 1])  # the longer one needs renewals
            term.lost.wait(seconds)
            until = now()
            if term.valid:
                holds.append(self._path, hold._replace(until=until))
        finally:
            term.resign()


if __name__ == "__main__":
    path, name, store, threads = sys.argv[1:]
    logging.disable()
    Crowd(Diary(Path(path)), name, store).start(int(threads))
    threading.Event().wait()
