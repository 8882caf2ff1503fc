"""Plays a plan with real workers on the fake clock, and writes down its story."""

import contextlib
import functools
import itertools
import logging
import random
from collections.abc import Iterator
from dataclasses import replace
from datetime import datetime, timedelta

from election import events
from politics import ElectionError, Group, LeadershipLost, Retry, Scheduler, Term, TokenWorker
from politics.testing import Rehearsal
from tests.simulation.ledger.plans import MIN_GAP_SECONDS, Plan, Step
from tests.simulation.ledger.story import BACKOFF_SECONDS, DAY_SECONDS, RUN_SECONDS, Command, Event, Run, Story

NAME = "shop/report"
FIRST_START_SECONDS = DAY_SECONDS - 100
"""When the first workers start. A schedule's first tick comes 100 s later."""
MAX_WORKERS = 4


def play(plan: Plan) -> Story:
    """Take the plan's steps, and then leave the workers alone until the next regular run is over."""
    logging.disable(logging.CRITICAL)  # formatting each failure's traceback would be slow
    try:
        with Rehearsal() as test:
            hosts = Hosts(test, plan)
            for step in plan.steps:
                hosts.take(step)
            return hosts.finish()
    finally:
        logging.disable(logging.NOTSET)


class Hosts:
    """The processes of one group, each with one worker. A process has a number, which a restart changes."""

    def __init__(self, test: Rehearsal, plan: Plan) -> None:
        self._clock = test.clock
        self._store = test.store
        self._job = plan.job
        self._zero = test.clock.date
        self._numbers = itertools.count(1)
        self._workers: dict[int, TokenWorker | Scheduler] = {}
        self._is_broken = False
        self._rng = random.Random()
        self._group = Group(NAME)
        self._story = Story(plan.job, start=FIRST_START_SECONDS)
        self._clock.advance(FIRST_START_SECONDS)
        for _ in range(plan.workers):
            self._start()
            self._clock.advance(0.1)

    def take(self, step: Step) -> None:
        """Wait for the step's moment, and take it."""
        if step.when == "in a run":
            self._wait_for_a_run(step.seconds)
        elif step.when == "before a run":
            self._clock.advance(MIN_GAP_SECONDS)
            self._clock.advance(self._seconds_to_next_run() - step.seconds)
        else:
            self._clock.advance(step.seconds)
        self._rng.seed(step.seed)
        getattr(self, step.action)()

    def finish(self) -> Story:
        self._clock.advance(DAY_SECONDS + 2 * RUN_SECONDS)
        return replace(self._story, end=self._now(), ledger=list(self._story.ledger))

    # The job.

    def _perform(self, process: int, term: Term) -> None:
        ledger = self._story.ledger
        line = len(ledger)
        tick = self._seconds(term.tick) if term.tick else None
        ledger.append(Run(process, self._now(), tick))

        def write_end(outcome: str) -> None:
            ledger[line] = replace(ledger[line], end=self._now(), outcome=outcome)

        term.lost.wait(RUN_SECONDS)
        try:
            term.check()
        except LeadershipLost:
            write_end("stopped")
            raise
        if self._is_broken:
            write_end("failed")
            raise ConnectionError("the bank is busy")
        write_end("done")

    def break_job(self) -> None:
        self._is_broken = True

    def repair_job(self) -> None:
        self._is_broken = False

    # Events.

    def rolling_deployment(self) -> None:
        """Replace each process in turn. The new one starts either before or after the old one stops."""
        starts_first = self._rng.random() < 0.5
        with self._event("rolling_deployment"):
            for process in list(self._workers):
                actions = [functools.partial(self._stop, process), self._start]
                if starts_first:
                    actions.reverse()
                for action in actions:
                    action()
                    self._wait(0.5, 4)

    def restart_all(self) -> None:
        with self._event("restart_all"):
            processes = list(self._workers)
            for process in processes:
                self._stop(process)
            self._wait(1, 20)
            for _ in processes:
                self._start()

    def crash(self) -> None:
        """Kill a process, which its service manager then restarts."""
        with self._event("crash"):
            self._kill(self._victim())
            self._wait(0.5, 15)
            self._start()

    def new_worker(self) -> None:
        """Add a process. In a large group, stop the oldest one."""
        with self._event("new_worker"):
            self._start()
            if len(self._workers) > MAX_WORKERS:
                self._stop(min(self._workers))

    def short_outage(self) -> None:
        """Restart the store so quickly that a leader keeps its lease."""
        with self._event("short_outage", loses_data=True), self._store_down():
            self._wait(0.1, 4)

    def long_outage(self) -> None:
        with self._event("long_outage", loses_data=True), self._store_down():
            self._wait(11, 45)

    def eviction(self) -> None:
        with self._event("eviction", loses_data=True):
            self._store.evict(NAME)

    def reboot(self) -> None:
        """Reboot the host that has the store and one worker. Either may be back first."""
        is_worker_first = self._rng.random() < 0.7
        with self._event("reboot", loses_data=True):
            with self._store_down():
                self._kill(self._victim())
                self._wait(3, 30)
                if is_worker_first:
                    self._start()
                    self._wait(0.1, 3)
            if not is_worker_first:
                self._wait(0, 3)
                self._start()

    # Commands.

    def pause(self) -> None:
        with self._command("pause"):
            self._group.pause()

    def resume(self) -> None:
        with self._command("resume"):
            self._group.resume()

    def trigger(self) -> None:
        with self._command("trigger"):
            self._group.trigger()

    def backfill(self) -> None:
        """Backfill the latest tick, or one of the two before it."""
        day = self._now() // DAY_SECONDS - self._rng.randint(0, 2)
        tick = day * DAY_SECONDS
        with self._command("backfill", tick):
            self._group.trigger(self._zero + timedelta(seconds=tick))

    def cancel(self) -> None:
        with contextlib.suppress(ElectionError):
            if self._group.cancel():
                self._story.commands.append(Command("cancel", self._now()))

    @contextlib.contextmanager
    def _command(self, kind: str, tick: float | None = None) -> Iterator[None]:
        """Write down the command in the block, unless it is rejected. The manual promises nothing of such a command."""
        with contextlib.suppress(ElectionError):
            yield
            self._story.commands.append(Command(kind, self._now(), tick))

    # Processes and the store.

    @contextlib.contextmanager
    def _event(self, kind: str, *, loses_data: bool = False) -> Iterator[None]:
        start = self._now()
        before = frozenset(self._workers)
        is_in_a_run = any(run.outcome in ("unfinished", "stopped") for run in self._story.ledger[-1:])
        yield
        after = frozenset(self._workers)
        self._story.events.append(Event(kind, start, self._now(), loses_data, before, after, is_in_a_run))

    @contextlib.contextmanager
    def _store_down(self) -> Iterator[None]:
        self._store.cut()
        yield
        self._store.restart()
        self._store.heal()

    def _start(self) -> None:
        process = next(self._numbers)
        job = self._job
        on_error: str | Retry = job.on_error
        if on_error == "backoff":
            on_error = Retry(retries=100, backoff=BACKOFF_SECONDS, max_backoff=BACKOFF_SECONDS)
        policies = {"on_failover": job.on_failover, "on_error": on_error}

        def report(term: Term) -> None:
            self._perform(process, term)

        def on_event(event: events.Event) -> None:
            if event.kind is events.EventKind.ELECTED:
                self._story.elections.append((self._now(), process))

        if job.kind == "scheduler":
            worker = Scheduler("shop", on_event=on_event)
            worker.every(DAY_SECONDS, **policies)(report)
            worker.start()
        elif job.kind == "schedule":
            worker = TokenWorker(group=NAME, schedule=f"*/{DAY_SECONDS // 60} * * * *", on_event=on_event, **policies)
            worker.start(report)
        else:
            worker = TokenWorker(
                group=NAME, iteration_length=DAY_SECONDS, sticky=job.kind == "sticky", on_event=on_event, **policies
            )
            worker.start(report)
        self._workers[process] = worker

    def _stop(self, process: int) -> None:
        self._workers.pop(process).stop()
        self._story.exits[process] = self._now()

    def _kill(self, process: int) -> None:
        self._clock.pause(self._workers.pop(process))
        self._story.exits[process] = self._now()

    def _victim(self) -> int:
        """Return a process. It is usually the leader, if there is one."""
        leaders = [process for process, worker in self._workers.items() if worker.is_leader]
        if leaders and self._rng.random() < 0.6:
            return leaders[0]
        return self._rng.choice(list(self._workers))

    # Time.

    def _seconds(self, date: datetime) -> float:
        return (date - self._zero).total_seconds()

    def _now(self) -> float:
        return self._seconds(self._clock.date)

    def _wait(self, shortest: float, longest: float) -> None:
        self._clock.advance(self._rng.uniform(shortest, longest))

    def _seconds_to_next_run(self) -> float:
        """Return what `status` says, or else a guess. That only aims a step, and the judge never sees it."""
        if next_run := self._group.status().next_run:
            return self._seconds(next_run) - self._now()
        first_run = 0 if self._job.has_ticks else FIRST_START_SECONDS
        return (first_run - self._now()) % DAY_SECONDS

    def _wait_for_a_run(self, seconds: float) -> None:
        """Wait until a run is at least `seconds` old. A paused job has none, so give up after a day."""
        self._clock.advance(MIN_GAP_SECONDS)
        for _ in range(DAY_SECONDS):
            ledger = self._story.ledger
            if ledger and ledger[-1].outcome == "unfinished" and ledger[-1].process in self._workers:
                self._clock.advance(ledger[-1].start + seconds - self._now())
                return
            self._clock.advance(1)
