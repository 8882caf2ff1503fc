"""Plays a plan with real feeds on the fake clock, and writes down its story."""

import contextlib
import copy
import functools
import io
import itertools
import logging
import random
import tempfile
from pathlib import Path

import typer

from politics import FeedIncomplete, feed, items
from politics.cli import feeds as commands
from tests.simulation.feed_ledger.processes import Process, rehearsal_with_processes
from tests.simulation.feed_ledger.sources import Orders
from tests.simulation.feed_ledger.story import LOSSES, Attempt, Plan, Story
from tests.simulation.ledger.story import Event

NAME = "orders"
STORE = "memcached://cache.example.com"
EXIT_SECONDS = 600
"""A script that runs for this long after the last event is taken to hang."""


def play(plan: Plan) -> Story:
    """Take the plan's steps, let the feed finish, and then retry its dead letters."""
    logging.disable(logging.CRITICAL)  # formatting each failure's traceback would be slow
    try:
        with tempfile.TemporaryDirectory() as folder, rehearsal_with_processes() as test:
            hosts = Hosts(test, plan, Path(folder))
            for step in plan.steps:
                hosts.take(step)
            return hosts.finish()
    finally:
        logging.disable(logging.NOTSET)


class Hosts:
    """The hosts of one feed. Each runs the script in one process, whose number a restart changes."""

    def __init__(self, test, plan, folder):
        self._clock = test.clock
        self._store = test.store
        self._zero = test.clock.now()
        self._plan = plan
        self._orders = Orders(plan, test.clock, folder)
        self._story = Story(plan, item_count=len(plan.durations))
        self._hosts = range(len(plan.roles))
        self._numbers = itertools.count(1)
        self._processes = {}
        self._incomplete = set()  # the processes that ended with `FeedIncomplete`
        self._rng = random.Random()
        self._start_all()
        while not self._story.ledger and self._now() < EXIT_SECONDS:
            self._clock.advance(1)

    def take(self, step):
        """Wait for the step's moment, and take it unless the feed has finished."""
        self._clock.advance(step.seconds)
        if any(process.exited.is_set() for process in self._processes.values()):
            return
        self._rng.seed(step.seed)
        start = self._now()
        before = self._running()
        getattr(self, step.action)()
        self._story.events.append(
            Event(step.action, start, self._now(), step.action in LOSSES, before, self._running())
        )

    def finish(self):
        self._wait_for_exits()
        if not self._story.errors:
            self._story.repaired_at = self._now()
            if self._check_endings_and_retry():
                self._start_all()
                self._wait_for_exits()
                self._check_endings_and_retry()
        return copy.deepcopy(self._story)

    def _check_endings_and_retry(self):
        """Every script must have raised `FeedIncomplete` if `feeds retry` finds dead letters, and none otherwise."""
        has_dead_letters = self.retry()
        for number in sorted(self._running()):
            if (number in self._incomplete) != has_dead_letters:
                self._story.errors.append(f"process {number} ended wrongly; there are dead letters: {has_dead_letters}")
        return has_dead_letters

    # The script.

    def _script(self, role, process):
        try:
            if role == "work":
                self._loop(items(NAME, store=STORE), process)
                return
            options = {"reduce": self._story.reduced.append, "attempts": self._plan.attempts, "progress": False}
            with feed(NAME, self._orders.source(), store=STORE, **options) as batch:
                if role == "feed":
                    batch.wait()
                else:
                    self._loop(items(batch), process)
        except FeedIncomplete:
            self._incomplete.add(process.number)
        except Exception as exc:  # noqa: BLE001 - the judge reports it
            self._story.errors.append(f"process {process.number} raised {exc!r}")

    def _loop(self, work, process):
        # The test ends a killed process's loop with an exception, which the garbage collector would print.
        with contextlib.closing(iter(work)) as loop:
            for item in loop:
                with work:
                    number = self._orders.number_of(item)
                    self._process(number, process)
                    if number % 2:  # an item with a result takes another path through the feeder
                        work.done(number)

    def _process(self, number, process):
        attempt = Attempt(number, process.number, self._now())
        self._story.ledger.append(attempt)
        durations = self._plan.durations
        try:
            self._clock.advance(durations[number % len(durations)])
        finally:
            attempt.end = self._now()
            attempt.outcome = "stopped"
        if number in self._plan.bad_items and attempt.start < self._story.repaired_at:
            attempt.outcome = "failed"
            raise ValueError("unknown column")
        attempt.outcome = "done"
        self._orders.finish(number)

    # Events.

    def restart_one(self):
        host = self._rng.choice(self._hosts)
        self._stop(host)
        self._wait(0.1, 3)
        self._start(host)

    def restart_all(self):
        for host in self._hosts:
            self._stop(host)
        is_unfinished = len({attempt.item for attempt in self._story.ledger}) < self._story.item_count
        if self._plan.source == "growing list" and is_unfinished:
            self._orders.append(self._story.item_count)
            self._story.item_count += 1
        self._wait(0.1, 3)
        self._start_all()

    def rolling_deployment(self):
        for host in self._hosts:
            self._stop(host)
            self._start(host)
            self._wait(0.5, 4)

    def crash(self):
        """Kill a process, which its service manager then restarts."""
        host = self._rng.choice(self._hosts)
        process = self._processes[host]
        process.kill()
        for attempt in self._story.ledger:
            if attempt.process == process.number:
                attempt.end = min(attempt.end, self._now())
        self._wait(0.1, 3)
        self._start(host)

    def retry(self):
        """Run `politics feeds retry`, and return whether it found dead letters."""
        output = io.StringIO()
        with contextlib.suppress(typer.Exit), contextlib.redirect_stdout(output), contextlib.redirect_stderr(output):
            commands.retry(NAME, STORE)
            return True
        return False

    def short_outage(self):
        """Restart the store so quickly that the feeder keeps its lease."""
        self._restart_store(0.1, 3)

    def long_outage(self):
        self._restart_store(11, 25)

    # Processes, the store and time.

    def _restart_store(self, shortest, longest):
        self._store.cut()
        self._wait(shortest, longest)
        self._store.restart()
        self._store.heal()

    def _start(self, host):
        script = functools.partial(self._script, self._plan.roles[host])
        self._processes[host] = Process(self._clock, next(self._numbers), script)
        self._clock.advance(0.01)

    def _start_all(self):
        for host in self._hosts:
            self._start(host)

    def _stop(self, host):
        process = self._processes[host]
        process.terminate()
        self._wait_for_exit(process)
        process.kill()  # its daemon threads end with it

    def _wait_for_exits(self):
        for process in self._processes.values():
            self._wait_for_exit(process)

    def _wait_for_exit(self, process):
        if not self._story.errors and not self._clock.wait(process.exited, EXIT_SECONDS):
            self._story.errors.append(f"process {process.number} never ended")

    def _running(self):
        return frozenset(process.number for process in self._processes.values())

    def _now(self):
        return self._clock.now() - self._zero

    def _wait(self, shortest, longest):
        self._clock.advance(self._rng.uniform(shortest, longest))
