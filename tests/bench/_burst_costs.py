"""A process of `bursts`, with hourly jobs. Its arguments are the kind of job, the store's URL, a name and a count.

Each line on stdin names a method of `Meter`, and the response is its result as JSON. An earlier release runs this
program too, so it imports nothing from `tests`.
"""

import itertools
import json
import math
import os
import socket
import statistics
import sys
import threading
import time
from collections.abc import Callable
from datetime import datetime, tzinfo
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

from election.stores.connections import combiner
from politics import Scheduler
from politics.runtime.life_cycle import started_life_cycles

HOURLY = "0 * * * *"
HOUR_NS = 3600 * 10**9
THREADS = 10
MAX_COUNTED_ENDINGS = 40
CHECK_SECONDS = 0.05
PATIENCE_SECONDS = 300

runs: list[object] = []
slow_jobs = threading.Event()
"""While it is set, each job waits for a permit from `may_end`."""
may_end = threading.Semaphore(0)


def job() -> None:
    runs.append(None)
    if slow_jobs.is_set():
        may_end.acquire()


def wait_until(condition: Callable[[], bool]) -> None:
    deadline = time.monotonic() + PATIENCE_SECONDS
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(CHECK_SECONDS)


class WallClock:
    """Replaces this process's wall clock with one that can jump. It starts just after a full hour."""

    def __init__(self) -> None:
        self._offset_ns = 0
        real_ns = time.time_ns
        gmtime = time.gmtime
        time.time_ns = lambda: real_ns() + self._offset_ns
        time.gmtime = lambda seconds=None: gmtime(seconds or time.time_ns() // 10**9)
        self.jump_to_next_hour()
        self._offset_ns += 10**9

    def jump_to_next_hour(self) -> None:
        self._offset_ns += HOUR_NS - time.time_ns() % HOUR_NS


class Politics:
    """A running `Scheduler`, with fixed jobs or with entries."""

    def __init__(self, kind: str, url: str, name: str, count: int) -> None:
        self.profiler: Callable[..., object] | None = None
        """It is installed on the polling thread when that next wins a lease."""
        combiner.DISTANT_SECONDS = math.inf  # on a busy host, even loopback would count as distant
        jobs = Scheduler(name, store=url, threads=THREADS, announce=False)
        jobs.on_event = self._on_event
        if kind == "entries":
            jobs.each(lambda: dict.fromkeys(range(count), HOURLY), name="job", refresh=3600)(lambda key: job())
        else:
            for number in range(count):
                jobs.cron(HOURLY, name=f"job-{number}")(job)
        jobs.start()
        [self._dispatcher] = started_life_cycles()
        if kind == "entries":
            wait_until(lambda: self._dispatcher.candidate_for(f"{name}/job/{count - 1}") is not None)

    def _on_event(self, event: Any) -> None:
        if self.profiler and event.kind == "elected":
            sys.setprofile(self.profiler)

    def wake(self) -> None:
        self._dispatcher._wake.set()

    def is_idle(self) -> bool:
        writes_history = any(thread.name == "politics-history" for thread in threading.enumerate())
        return not writes_history and self._dispatcher.idle_seconds() > 0


class APScheduler:
    """A running APScheduler, with its jobs in Redis. It has no leases, and keeps no history."""

    def __init__(self, url: str, count: int) -> None:
        from apscheduler.schedulers import background, base

        class MovedDatetime(datetime):
            @classmethod
            def now(cls, tz: tzinfo | None = None) -> datetime:
                return datetime.fromtimestamp(time.time_ns() / 10**9, tz)

        base.datetime = MovedDatetime
        self._jobs = background.BackgroundScheduler(timezone="UTC")
        self._jobs.add_jobstore("redis", host="127.0.0.1", port=urlsplit(url).port)
        for _ in range(count):
            self._jobs.add_job(job, "cron", minute=0, misfire_grace_time=None)
        self._jobs.start()

    def wake(self) -> None:
        self._jobs.wakeup()

    def is_idle(self) -> bool:
        return True  # it updates each job's record as it starts the run


class Meter:
    """Starts a scheduler, and measures it."""

    def __init__(self, kind: str, url: str, name: str, count: int) -> None:
        self._count = count
        self._clock = WallClock()
        self._requests = itertools.count()
        sendall = socket.socket.sendall

        def counted_sendall(connection: socket.socket, data: bytes) -> None:
            next(self._requests)
            sendall(connection, data)

        socket.socket.sendall = counted_sendall
        if kind == "APScheduler":
            self._scheduler = APScheduler(url, count)
        else:
            self._scheduler = Politics(kind, url, name, count)
        wait_until(self._scheduler.is_idle)

    def _start_burst(self) -> None:
        runs.clear()
        self._clock.jump_to_next_hour()
        self._scheduler.wake()

    def resident_bytes(self) -> int:
        """Return this process's memory. Linux only."""
        pages = int(Path("/proc/self/statm").read_text().split()[1])
        return pages * os.sysconf("SC_PAGE_SIZE")

    def costs_per_run(self) -> dict[str, float]:
        """Run every job once. Commands that are sent together count as one request."""
        self._requests = itertools.count()
        cpu_before = time.process_time()
        self._start_burst()
        wait_until(lambda: len(runs) == self._count and self._scheduler.is_idle())
        cpu_ms = 1000 * (time.process_time() - cpu_before)
        return {"cpu_ms": cpu_ms / self._count, "requests": next(self._requests) / self._count}

    def calls_per_ending(self) -> float:
        """End slow jobs one at a time, and count the polling thread's calls."""
        calls = itertools.count()
        slow_jobs.set()
        self._start_burst()
        wait_until(lambda: len(runs) == THREADS)
        samples = []
        for _ in range(min(MAX_COUNTED_ENDINGS, self._count - THREADS)):
            before = next(calls)
            may_end.release()
            wait_until(lambda: len(runs) > THREADS + len(samples))
            time.sleep(CHECK_SECONDS)  # for the rest of the polling thread's pass
            samples.append(next(calls) - before)
            self._scheduler.profiler = lambda _frame, event, _argument: event == "call" and next(calls)
        # A poll looks at every job, and on a busy host half of the samples include one. So take the lower quartile.
        return statistics.quantiles(samples[1:])[0]  # the first sample had no profiler


if __name__ == "__main__":
    kind, url, name, count = sys.argv[1:]
    meter = Meter(kind, url, name, int(count))
    for line in sys.stdin:
        print(json.dumps(getattr(meter, line.strip())()), flush=True)
    os._exit(0)  # without waiting for slow jobs
