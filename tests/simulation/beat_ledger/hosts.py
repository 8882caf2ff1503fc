"""Plays a seed with real `LeaderScheduler`s on the fake clock, and writes down its story."""

import contextlib
import logging
import random
import threading
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field, replace
from datetime import datetime, timedelta
from types import SimpleNamespace
from unittest.mock import patch

from celery import Celery
from celery.schedules import crontab
from kombu.transport import memory

from election.clock import SystemClock
from election.runtime.overrides import new_thread
from politics.integrations.celery import LeaderScheduler
from politics.testing import Rehearsal
from tests.simulation.beat_ledger.judge import CATCH_UP, RECOVERY, Entry, Event, Story, Task

EVENTS = (
    "rolling_deployment",
    "restart_all",
    "crash",
    "crash_in_a_send",
    "crash_in_a_late_send",
    "broker_outage",
    "deployment_in_a_broker_outage",
    "lost_confirmation",
    "store_outage",
    "store_restart",
)
EVENTS_PER_SEED = 5


def play(seed: int) -> Story:
    """Start one to three beats, let some events happen, and then leave the beats alone until they have recovered."""
    rng = random.Random(seed)
    entries = [
        Entry("interval", rng.randint(7, 20)),
        Entry("interval", rng.randint(30, 300)),
        Entry("crontab", 60),
        Entry("crontab", 60 * rng.choice([2, 3, 5])),
    ]
    logging.disable(logging.CRITICAL)
    try:
        with patch("politics.integrations.celery.threading", THREADING_ON_THE_FAKE_CLOCK), Rehearsal() as test:
            hosts = Hosts(test, entries, rng)
            for kind in rng.choices(EVENTS, k=EVENTS_PER_SEED):
                hosts.take(kind)
            return hosts.finish()
    finally:
        logging.disable(logging.NOTSET)


class ClockEvent(threading.Event):
    def wait(self, timeout: float) -> bool:
        return SystemClock().wait(self, timeout)


def clock_thread(target: Callable[..., None], args: tuple, **_: object) -> threading.Thread:
    return new_thread(lambda: target(*args), "beat-watch")


THREADING_ON_THE_FAKE_CLOCK = SimpleNamespace(**vars(threading) | {"Event": ClockEvent, "Thread": clock_thread})
"""`politics.testing` does not control a beat's pauses, or its thread that watches for hangs."""


class Channel(memory.Channel):
    def _put(self, _queue: str, message: dict, **_: object) -> None:
        self.connection.hosts.receive(message["headers"])


class Transport(memory.Transport):
    """kombu's in-memory broker, except that `hosts` decides whether it is up, and receives its messages."""

    Channel = Channel
    connection_errors = (ConnectionError,)
    hosts: "Hosts"

    def establish_connection(self) -> memory.Transport:
        self.hosts.check_broker()
        return super().establish_connection()


@dataclass(eq=False)
class Process:
    """A `celery beat` process, which owns its threads on the fake clock."""

    beat: LeaderScheduler
    stopping: threading.Event = field(default_factory=threading.Event)
    exited: threading.Event = field(default_factory=threading.Event)

    def run(self) -> None:
        while not self.stopping.is_set():
            self.beat.tick()
        self.beat.close()
        self.exited.set()


class Hosts:
    """The beats of one group, with their broker and store. Each of `EVENTS` is a method."""

    def __init__(self, test: Rehearsal, entries: list[Entry], rng: random.Random) -> None:
        self._clock = test.clock
        self._store = test.store
        self._rng = rng
        self._midnight = test.clock.date
        self._app = self._make_app(entries)
        self._size = rng.choice([1, 2, 2, 3])
        self._processes: list[Process] = []
        self._is_broker_down = False
        self._is_store_down = False
        self._send_fault: Callable[[], None] | None = None  # interrupts a send after the broker has accepted it
        self._sends_before_fault = 0

        self._wait(0, 300)
        self._story = Story(entries, start=self._now())
        self._start_missing()
        self._clock.advance(RECOVERY + timedelta(seconds=entries[0].seconds))

    def _make_app(self, entries: list[Entry]) -> Celery:
        app = Celery("shop", broker="memory://", set_as_current=False)
        transport = type("Transport", (Transport,), {"hosts": self})
        app.conf.update(
            broker_transport=transport,
            result_expires=None,
            politics_store="memory://",
            politics_catch_up=CATCH_UP,
            politics_announce=False,
        )
        for entry in entries:
            schedule = entry.seconds
            if entry.kind == "crontab":
                schedule = crontab(minute=f"*/{entry.seconds // 60}")
            app.conf.beat_schedule[str(entry)] = {"task": str(entry), "schedule": schedule}
        return app

    def take(self, kind: str) -> None:
        """Let an event happen, often before the beats have recovered from the previous one."""
        self._wait(1, self._rng.choice([5, 30]))
        start = self._now()
        getattr(self, kind)()
        self._start_missing()
        self._story.events.append(Event(kind, start, self._now()))

    def finish(self) -> Story:
        self._clock.advance(2 * RECOVERY)
        return replace(self._story, end=self._now(), ledger=list(self._story.ledger))

    # The broker.

    def check_broker(self) -> None:
        if self._is_broker_down:
            raise ConnectionError("the broker is down")

    def receive(self, headers: dict) -> None:
        """Write a task into the ledger. This runs on the thread of the beat that sends it."""
        self.check_broker()
        fault = None
        if self._sends_before_fault:
            self._sends_before_fault -= 1
        else:
            fault = self._send_fault
            self._send_fault = None
        tick = datetime.fromisoformat(headers["politics_tick"]) - self._midnight
        may_repeat = fault is not None or self._is_store_down
        self._story.ledger.append(Task(headers["task"], self._now(), tick, may_repeat))
        if fault:
            fault()

    def _interrupt_a_send(self, fault: Callable[[], None]) -> None:
        """Wait until `fault` has hit one of the next three sends."""
        has_hit = threading.Event()

        def hit() -> None:
            has_hit.set()
            fault()

        self._send_fault = hit
        self._sends_before_fault = self._rng.randrange(3)
        assert self._clock.wait(has_hit, 300), "the beats have stopped sending"

    # Events.

    def rolling_deployment(self) -> None:
        for process in list(self._processes):
            self._stop(process)
            self._wait(0.5, 4)
            self._start_missing()

    def restart_all(self) -> None:
        for process in list(self._processes):
            self._stop(process)
        self._wait(1, 400)

    def crash(self) -> None:
        self._kill(self._rng.choice(self._processes))
        self._wait(0.5, 15)

    def crash_in_a_send(self) -> None:
        """Kill the leader before it records a task. Half of the time, the other beats are lost with it."""
        senders = []

        def hang() -> None:
            senders.append(threading.current_thread().owner)
            self._clock.advance(60)

        self._interrupt_a_send(hang)
        self._wait(0, 5)  # a renewal may record that the send has begun
        victims = self._rng.choice([senders, list(self._processes)])
        for process in victims:
            self._kill(process)
        self._wait(0.5, 15 if self._processes else 200)

    def crash_in_a_late_send(self) -> None:
        self.restart_all()
        self._start_missing()
        self.crash_in_a_send()

    def broker_outage(self) -> None:
        with self._broker_down():
            self._wait(1, 50)

    def deployment_in_a_broker_outage(self) -> None:
        with self._broker_down():
            self._wait(1, 20)
            self._rng.choice([self.rolling_deployment, self.restart_all, self.crash])()
            self._start_missing()
            self._wait(1, 20)

    def lost_confirmation(self) -> None:
        """The broker goes down after it has accepted a task, and before it has said so."""

        def go_down() -> None:
            self._is_broker_down = True
            self.check_broker()

        self._interrupt_a_send(go_down)
        self.broker_outage()

    def store_outage(self) -> None:
        with self._store_down():
            self._wait(1, 50)

    def store_restart(self) -> None:
        """The store comes back empty. The beats survive until one of them has restored the record."""
        with self._store_down():
            self._wait(1, 50)
            self._store.restart()
        self._clock.advance(RECOVERY)

    @contextlib.contextmanager
    def _broker_down(self) -> Iterator[None]:
        self._is_broker_down = True
        yield
        self._is_broker_down = False

    @contextlib.contextmanager
    def _store_down(self) -> Iterator[None]:
        self._is_store_down = True
        self._store.cut()
        yield
        self._store.heal()
        self._is_store_down = False

    # Processes and time.

    def _start_missing(self) -> None:
        while len(self._processes) < self._size:
            process = Process(LeaderScheduler(self._app))
            self._clock.starting = process
            new_thread(process.run, "beat").start()
            self._clock.starting = None
            self._processes.append(process)

    def _stop(self, process: Process) -> None:
        process.stopping.set()
        assert self._clock.wait(process.exited, 30), "a beat does not stop"
        self._processes.remove(process)

    def _kill(self, process: Process) -> None:
        self._clock.pause(process)
        self._processes.remove(process)

    def _now(self) -> timedelta:
        return self._clock.date - self._midnight

    def _wait(self, shortest: float, longest: float) -> None:
        self._clock.advance(self._rng.uniform(shortest, longest))
