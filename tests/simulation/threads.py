"""Simulated threads, locks, events and clocks, built on greenlets that the world schedules.

While a world runs, these replace `threading` in the library's modules, so the library runs unmodified. The replacement
applies only to the OS thread that runs the world. Threads left over from an earlier test keep the real module.
"""

from __future__ import annotations

import math
import threading
import time
from collections import deque
from collections.abc import Callable
from typing import TYPE_CHECKING, Any
from unittest.mock import patch

from greenlet import GreenletExit, getcurrent, greenlet

if TYPE_CHECKING:
    from tests.simulation.world import World


class Process:
    """A simulated process. It has a private clock, and its threads pause and die together."""

    def __init__(self, world: World, pid: int, offset: float, rate: float) -> None:
        self.world, self.pid, self.offset, self.rate = world, pid, offset, rate
        self.alive, self.died_at = True, 0.0
        self.cut_until = 0.0
        self.cut_after_response = 0.0
        self.paused_until = 0.0
        self.pauses: list[tuple[float, float]] = []
        self.pause_in: tuple[int, float] | None = None
        self.threads: list[Thread] = []

    def local(self) -> float:
        """Read this host's clock, which has an offset and drift."""
        return self.offset + self.rate * self.world.now

    def die(self) -> None:
        """Simulate SIGKILL."""
        self.alive, self.died_at, self.world.needs_check = False, self.world.now, True
        for thread in list(self.threads):
            if thread.green:
                with self.world.as_process(self):
                    thread.green.throw()


class Thread:
    """A stand-in for `threading.Thread`."""

    def __init__(self, target: Callable[..., None], args: tuple[Any, ...] = (), name: str = "", **_: Any) -> None:
        self.name = name
        self.process = world().current_process()
        self.target, self.args = target, args
        self.green: greenlet | None = None
        self.value: Any = None
        self.waiting = 0
        self.ended = Event()

    def start(self) -> None:
        self.process.threads.append(self)
        self.green = greenlet(self._run, parent=world().hub)
        world().after(0.0, self.resume, self.waiting, None)

    def _run(self, _value: Any) -> None:
        try:
            self.target(*self.args)
        except GreenletExit:
            pass
        finally:
            self.process.threads.remove(self)
            self.ended.set()

    def join(self) -> None:
        self.ended.wait_until(math.inf)

    def is_alive(self) -> bool:
        return self.green is not None and not self.green.dead

    def resume(self, ticket: int, value: Any) -> None:
        """Resume with `value`, unless the wait that `ticket` identifies is already over."""
        if ticket != self.waiting or not self.process.alive or self.green is None:
            return
        w = world()
        if w.now < self.process.paused_until:
            w.after(self.process.paused_until - w.now, self.resume, ticket, value)
            return
        self.waiting += 1
        w.thread, w.needs_check = self, True
        try:
            self.green.switch(value)
        finally:
            w.thread = None

    def suspend(self) -> Any:
        """Yield to the world until resumed."""
        if not self.process.alive:
            raise GreenletExit
        value = world().hub.switch()
        if not self.process.alive:
            raise GreenletExit
        return value


def _current_thread() -> Thread:
    """Return the current thread, or exit it if it is only unwinding after its process was killed."""
    thread = world().thread
    if thread is None:
        raise GreenletExit
    return thread


class Event:
    """A stand-in for `threading.Event`."""

    def __init__(self) -> None:
        self._set = False
        self._waiters: list[tuple[Thread, int]] = []

    def is_set(self) -> bool:
        return self._set

    def set(self) -> None:
        self._set = True
        for thread, ticket in self._waiters:
            world().after(0.0, thread.resume, ticket, None)
        self._waiters.clear()

    def clear(self) -> None:
        self._set = False

    def wait(self, timeout: float = math.inf) -> bool:
        return self.wait_until(timeout)

    def wait_until(self, seconds: float) -> bool:
        thread = _current_thread()
        if not self._set:
            self._waiters.append((thread, thread.waiting))
            if seconds < math.inf:
                world().after(seconds, thread.resume, thread.waiting, None)
            thread.suspend()
        return self._set


class Lock:
    """A first-in, first-out stand-in for `threading.Lock`."""

    def __init__(self) -> None:
        self._held = False
        self._queue: deque[tuple[Thread, int]] = deque()

    def acquire(self, blocking: bool = True, timeout: float = -1) -> bool:
        end = math.inf if timeout == -1 else world().now + timeout
        while self._held:
            if not blocking or world().now >= end:
                return False
            thread = _current_thread()
            self._queue.append((thread, thread.waiting))
            if end < math.inf:
                world().after(end - world().now, thread.resume, thread.waiting, None)
            thread.suspend()
        self._held = True
        return True

    def locked(self) -> bool:
        return self._held

    def __enter__(self) -> None:
        self.acquire()

    def __exit__(self, *_: object) -> None:
        self.release()

    def release(self) -> None:
        self._held = False
        while self._queue:
            thread, ticket = self._queue.popleft()
            world().after(0.0, thread.resume, ticket, None)


class SimClock:
    """One host's clock. The process may be paused at any read."""

    def __init__(self, process: Process) -> None:
        self.process = process

    def now(self) -> float:
        value = self.process.local()
        if self.process.pause_in and _world and (w := world()).thread:  # an exit handler runs after the last world
            left, seconds = self.process.pause_in
            self.process.pause_in = (left - 1, seconds) if left else None
            if not left:
                w.pause(self.process, seconds)
                w.after(seconds, w.thread.resume, w.thread.waiting, None)
                w.thread.suspend()
        return value

    def wait(self, event: Event, seconds: float) -> bool:
        return event.wait_until(max(0.0, seconds) / self.process.rate)


_world: list[World] = []


def world() -> World:
    """Return the running world."""
    return _world[-1]


class _Simulated:
    """The simulated members of `threading`."""

    TIMEOUT_MAX = threading.TIMEOUT_MAX
    Thread, Event, Lock = Thread, Event, Lock
    get_native_id = threading.get_native_id
    main_thread = threading.main_thread  # no simulated thread runs signal handlers

    @staticmethod
    def get_ident() -> int:
        return id(getcurrent())

    @staticmethod
    def current_thread() -> Thread | None:
        return world().thread


class Threading:
    """A replacement for the `threading` module that is simulated only on the thread that created it."""

    def __init__(self) -> None:
        self._ours = threading.get_ident()

    def __getattr__(self, name: str) -> Any:
        return getattr(_Simulated if threading.get_ident() == self._ours else threading, name)


class Time:
    """A replacement for the `time` module, likewise."""

    def __init__(self) -> None:
        self._ours = threading.get_ident()

    def monotonic(self) -> float:
        if threading.get_ident() != self._ours:
            return time.monotonic()
        return SimClock(world().current_process()).now()


def simulate(place: Any, name: str, simulated: Callable[..., Any]) -> Any:
    """Patch a function for the calling thread only."""
    real, ours = getattr(place, name), threading.get_ident()
    return patch.object(place, name, lambda *args: (simulated if threading.get_ident() == ours else real)(*args))
