"""A `Scheduler` that logs a JSON line for each job start, job end and event.

    python -m tests.support.programs.scheduler DIARY '{"store": "memory://", "jobs": {"bill": {"every": 1}}}'

`group` is the scheduler's name. `jobs` maps job names to options: `every` or `cron` is the schedule, and `work` names a
function in `WORKS`. All other options are passed to `Scheduler`.
"""

import asyncio
import json
import logging
import os
import sys
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

from politics import Event, Scheduler, Term
from tests.support.programs.token_worker import Diary, now


def rest(term: Term, seconds: float) -> None:
    """Wait for `seconds`, or until asked to stop."""
    term.lost.wait(seconds)
    term.check()


def ignore(_term: Term, seconds: float) -> None:
    """Sleep for `seconds`, ignoring stop requests."""
    time.sleep(seconds)


def fail(_term: Term, _seconds: float) -> None:
    raise ValueError("out of stock")


def leave(_term: Term, _seconds: float) -> None:
    sys.exit(3)


def succeed(_term: Term, _seconds: float) -> None:
    sys.exit(0)


def interrupt(term: Term, _seconds: float) -> None:
    """Raise KeyboardInterrupt, except on a rerun."""
    if not term.takeover:
        raise KeyboardInterrupt


def panic(_term: Term, _seconds: float) -> None:
    """Raise a BaseException, as Rust extensions do."""
    raise type("PanicException", (BaseException,), {})("index out of bounds")


def fork(_term: Term, _seconds: float) -> None:
    """Fork a child that also returns from the job."""
    if pid := os.fork():
        os.waitpid(pid, 0)


WORKS = {work.__name__: work for work in (rest, ignore, fail, leave, succeed, interrupt, panic, fork)}


def make(diary: Diary, jobs: dict[str, dict[str, Any]], group: str = "shop", **options: Any) -> Scheduler:
    def on_event(event: Event) -> None:
        if event.tick or event.kind.startswith("store"):
            fields = {name: value for name, value in event.fields.items() if name not in ("event", "group")}
            diary.write(event.group.rpartition("/")[2], str(event.kind), **fields)

    # Long enough for a busy host to renew, and short enough that a five-second-old memcached grants it immediately.
    scheduler = Scheduler(group, on_event=on_event, **{"lease_ttl": 4.5} | options)
    for name, about in jobs.items():
        work, seconds, cron = about.pop("work", "rest"), about.pop("seconds", 0.0), about.pop("cron", None)
        add = scheduler.every(about.pop("every", 1), name=name, **about)
        if cron:
            add = scheduler.cron(cron, name=name, **about)
        add(make_job(diary, name, work, seconds))
    return scheduler


def make_job(diary: Diary, name: str, work: str, seconds: float) -> Callable[[Term], object]:
    """Return a job function that runs `work` and logs its start and end."""

    def perform(term: Term) -> None:
        assert term.tick
        about = {"tick": term.tick.timestamp(), "takeover": term.takeover, "fence": term.fence}
        t = now()  # read before the check, so the lease was held at `t`
        term.check()
        diary.write(name, "begin", t=t, **about)
        try:
            WORKS[work](term, seconds)
        finally:
            diary.write(name, "end", **about)

    async def perform_async(term: Term) -> None:
        diary.write(name, "begin", takeover=term.takeover)
        try:
            await asyncio.sleep(seconds)
        except asyncio.CancelledError:
            diary.write(name, "cancelled", left=term.remaining())
            raise

    return perform_async if work == "sleep" else perform


def main() -> None:
    logging.basicConfig(level=logging.INFO, format="%(message)s")
    options = json.loads(sys.argv[2])
    make(Diary(Path(sys.argv[1])), **options).run()


if __name__ == "__main__":
    main()
