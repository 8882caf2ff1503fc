"""A clock that moves only when a test lets time pass, and threads that run only then, one at a time.

Wherever our code waits, it waits on a clock. There a thread gives its turn back, and the clock gives the next turn to
the thread that is due first. So nothing runs while the test looks, and each run is like the last. Real threads take
turns, and no greenlets, because the work of users may be anything.
"""

from __future__ import annotations

import math
import threading
import traceback
from datetime import UTC, datetime
from typing import Any

from election.durations import Duration, total_seconds
from election.testing import FakeClock
from politics.runtime.stack import frame_of

BEGIN = datetime(2030, 1, 1, tzinfo=UTC)
"""When each test begins."""
PATIENCE = 30.0
"""Seconds of real time after which a test fails, and shows where a worker hangs."""
INSTANT = 1e-6
"""Seconds that every wait takes at least. Otherwise a loop that waits for 0 seconds would stop the clock for ever."""


class TurnThread(threading.Thread):
    """A thread that runs only when it has a turn, which ends when it waits on its clock. See `threading.Thread`.

    Args:
        clock: gives the turns.
    """

    def __init__(self, clock: WorkerClock, *args: Any, **options: Any) -> None:
        super().__init__(*args, **options)
        me = threading.current_thread()
        self.clock = clock
        self.owner: object = me.owner if isinstance(me, TurnThread) else clock.starting
        """The worker that the thread belongs to."""
        self.event, self.until = threading.Event(), clock.now()
        """The event for which the thread waits, and until when."""
        self._turn, self._back, self._ended = threading.Semaphore(0), threading.Semaphore(0), threading.Event()

    def start(self) -> None:
        """Start the thread. It has its first turn when time passes next."""
        self.clock.waiting.append(self)
        super().start()

    def run(self) -> None:
        """Do the work, beginning with the first turn."""
        self._turn.acquire()
        try:
            if not self.clock.closed:
                super().run()
        except (SystemExit, RuntimeError):  # the second one if the thread has an event loop
            if not self.clock.closed:
                raise
        finally:
            self._ended.set()
            self._back.release()

    def join(self, timeout: float | None = None) -> None:
        """Let time pass until the thread has ended, at most `timeout` seconds."""
        self.clock.wait(self._ended, math.inf if timeout is None else timeout)

    def due(self) -> float:
        """Return when the thread can go on."""
        return -math.inf if self.event.is_set() else self.until

    def take_turn(self) -> None:
        """Give the thread a turn: let it run until it waits or ends. The test's thread calls this.

        Raises:
            TimeoutError: it does neither; the message shows where it is.
        """
        self._turn.release()
        if not self._back.acquire(timeout=PATIENCE):
            frame = frame_of(self.ident)
            raise TimeoutError(
                f"{self.name} has run for {PATIENCE:g} s of real time. Let it wait with term.lost.wait(seconds), or "
                f"replace what it waits for. It is here:\n{''.join(traceback.format_stack(frame))}"
            )
        if self._ended.is_set():
            super().join()

    def end_turn(self) -> None:
        """End the turn, and return when the next one begins. The thread itself calls this."""
        self._back.release()
        self._turn.acquire()


class WorkerClock(FakeClock):
    """The clock of a test and of its workers. Both stand still until you let time pass.

    Then the workers run one at a time, each until it waits. So the same test always has the same outcome.
    """

    def __init__(self) -> None:
        super().__init__()
        self.waiting: list[TurnThread] = []
        """The threads that wait for a turn, the one that has waited longest first."""
        self.starting: object = None
        """The worker that is being started."""
        self.closed = False
        self._test, self._begin = threading.current_thread(), self.now()
        self._paused: dict[int, object] = {}

    @property
    def date(self) -> datetime:
        """The date and the time of day, in UTC. A test begins on 1 January 2030 at midnight."""
        return datetime.fromtimestamp(self.time_ns() / 1e9, UTC)

    def time_ns(self) -> int:
        """Return what `time.time_ns` returns on a machine with this clock."""
        return round((BEGIN.timestamp() + self.now() - self._begin) * 1e9)

    def advance(self, seconds: Duration) -> None:
        """Let `seconds` pass. The workers do what they do in this time.

        You can also call this in the work of a worker, in the place of `time.sleep`: the work then takes so long.
        """
        self.wait(threading.Event(), seconds)

    def advance_to(self, date: datetime) -> None:
        """Let time pass until this date, which must have a time zone.

        Raises:
            ValueError: the date is over.
        """
        seconds = (date - self.date).total_seconds()
        if seconds < 0:
            raise ValueError(f"it is {self.date} already, and time does not go back")
        self.advance(seconds)

    def pause(self, worker: object) -> None:
        """Stop all threads of this worker until `resume`, as if its machine slept. Without `resume` it is as if killed.

        If the work itself calls this, it stops right there.
        """
        self._paused[id(worker)] = worker
        me = threading.current_thread()
        if isinstance(me, TurnThread) and me.owner is worker:
            self.advance(0)

    def is_paused(self, worker: object) -> bool:
        """Return whether this worker is paused."""
        return id(worker) in self._paused

    def resume(self, *workers: object) -> None:
        """Let these workers go on when time passes next; if you name none, all."""
        for number in [id(worker) for worker in workers] or list(self._paused):
            self._paused.pop(number, None)

    def wait(self, event: threading.Event, seconds: Duration) -> bool:
        """Let `seconds` pass, or less if `event` is set before. Return whether it is set."""
        seconds = total_seconds(seconds)
        me, until = threading.current_thread(), self.now() + max(INSTANT, seconds)
        if me is self._test:
            while not event.is_set() and (thread := self._next(until)):
                thread.take_turn()
        elif not isinstance(me, TurnThread):
            event.wait(min(seconds, threading.TIMEOUT_MAX))  # a thread that the work has started takes no turns
        elif not event.is_set():
            if not self.closed:
                me.event, me.until = event, until
                self.waiting.append(me)
                me.end_turn()
            if self.closed:
                raise SystemExit("the test is over")
        return event.is_set()

    def _next(self, until: float) -> TurnThread | None:
        """Let time pass until a thread can go on, and return it; None if there is none before `until`."""
        awake = [thread for thread in self.waiting if not self.is_paused(thread.owner)]
        thread = min(awake, key=TurnThread.due, default=None)
        due = thread.due() if thread else math.inf
        if due == until == math.inf:
            raise RuntimeError("this would wait for ever: no worker is left that could end it")
        super().advance(min(due, until) - self.now())
        if thread is None or due > until:
            return None
        self.waiting.remove(thread)
        return thread

    def close(self) -> None:
        """End all threads where they wait."""
        self.closed = True
        while self.waiting:
            self.waiting.pop().take_turn()


class TurnLock:
    """A lock for threads that take turns. A thread may wait on the clock while it has the lock, or to get it."""

    def __init__(self, clock: WorkerClock) -> None:
        self._clock, self._held, self._free = clock, False, threading.Event()

    def __enter__(self) -> None:
        while self._held:
            self._free.clear()
            self._clock.wait(self._free, math.inf)
        self._held = True

    def __exit__(self, *_: object) -> None:
        self._held = False
        self._free.set()
