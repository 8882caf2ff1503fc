"""Work that takes longer than it should: who says so, and who takes its lease away.

Python cannot end a thread. So there are steps:

1. When the next slot or tick comes due while work still runs, the log says so, and where the work stands. It says it
   again and again, after pauses that double.
2. When the `time_limit` of the work is over, `term.lost` is set. This cancels async work.
3. When the work has not returned in its `grace` either, its lease is handed over.

**Work that was ended by its time limit has failed**, and `on_error` says what the slot or tick counts as. By default it
is done. Otherwise a job that hangs each time would go through all machines, and stop them one after the other.

Whoever is first, the thread of the work or the one that watches it, says how the work has ended.
"""

import enum
import functools
import itertools
import math
import os
import threading
import traceback
from collections.abc import Callable, Iterator
from types import FrameType, TracebackType
from typing import Any, Protocol, Self

from election import LeadershipLost
from election.clock import Clock, LostEvent
from politics.runtime.stack import frame_of, package_of
from politics.runtime.validation import trim_traceback

TIME_LIMIT_EXCEEDED = "its time limit is over"
"""The reason of a term whose work has taken too long."""
MIN_WARNING_INTERVAL_SECONDS = 1.0
"""The least seconds between the first two warnings."""
_CALLER_PACKAGES = {"politics", "threading", "asyncio", "concurrent", "contextlib", "functools"}
"""Packages whose functions call the work."""


class TimeLimitExceeded(Exception):
    """The time limit of the work is over, and so it has failed."""


class WorkAbandoned(Exception):
    """The work has returned after its lease was handed over. How it ended counts no more, and was reported before."""


class Step(enum.Enum):
    """What is done about work that still runs: see above."""

    WARN = enum.auto()
    STOP = enum.auto()
    GIVE_UP = enum.auto()


def steps(begun: float, *, due: float, limit: float, grace: float) -> Iterator[tuple[float, Step]]:
    """Yield what to do about work that still runs, and when. Pure.

    Args:
        begun: when it began.
        due: when the first warning is due; infinite: there is none.
        limit: seconds that it may take; may be infinite.
        grace: seconds that it may take to return after that.
    """
    ends = [(begun + limit, Step.STOP), (begun + limit + grace, Step.GIVE_UP)]
    pause = max(MIN_WARNING_INTERVAL_SECONDS, due - begun)
    while True:
        while ends and ends[0][0] <= due:
            yield ends.pop(0)
        yield due, Step.WARN
        due, pause = due + pause, 2 * pause


class Stoppable(Protocol):
    """What the work has while it runs: a `LeaseTerm`, for example."""

    @property
    def lost(self) -> LostEvent: ...

    def ask_to_stop(self, reason: str) -> None: ...


class WorkDeadline:
    """Watches one piece of work, which runs within its `with` block.

    The block raises `TimeLimitExceeded` if the job fails after its time limit, and `WorkAbandoned`
    if it
    has ended after `give_up`.

    Args:
        overseer: calls what follows, in its own thread.
        lead: `lost` of this is set when the time limit is over.
        due: seconds after which the next slot or tick comes due; infinite: there is none.
        limit: seconds that the work may take; None: there is no limit.
        grace: seconds that it may take to return after that.
        warn: called with the seconds for which the work has been running, and its `describe_stack`.
        give_up: called with the same when the work has not returned in its grace. Says how it ended, and hands over.
    """

    def __init__(
        self,
        overseer: "WatchdogThread",
        lead: Stoppable,
        *,
        due: float = math.inf,
        limit: float | None,
        grace: float,
        warn: Callable[[float, str], object] = lambda _seconds, _where: None,
        give_up: Callable[[float, str], object] = lambda _seconds, _where: None,
    ) -> None:
        self._watchdog, self.lead, self._warn, self._give_up = overseer, lead, warn, give_up
        self._begun = overseer.clock.now()
        ends = math.inf if limit is None else limit
        self._steps = steps(self._begun, due=self._begun + due, limit=ends, grace=grace)
        self.at, self._step = next(self._steps)
        """When to do something about the work."""
        self._stopped, self._thread = False, threading.get_ident()
        self.native_thread = threading.get_native_id()
        self._grace, self._patience = grace, math.inf
        self._first, self._given_up = threading.Lock(), threading.Event()

    def __enter__(self) -> Self:
        self._watchdog.add(self)
        return self

    def __exit__(self, kind: object, error: BaseException | None, trace: TracebackType | None) -> None:
        self._watchdog.discard(self)
        if not self._first.acquire(blocking=False):
            self._watchdog.clock.wait(self._given_up, math.inf)
            raise WorkAbandoned from error
        if error and self._stopped:
            # Async work was cancelled, which shows where it stood.
            error = (isinstance(error, LeadershipLost) and error.__context__) or error
            raise TimeLimitExceeded(TIME_LIMIT_EXCEEDED) from trim_traceback(error)

    def where(self) -> str:
        """Return the `describe_stack` of the work."""
        return describe_stack(self._thread)

    def attend(self, now: float) -> None:
        """Do what is due by now. The overseer calls this.

        If the machine has slept, several steps are due at once. Then one warning is enough, and the work has its grace.
        """
        while now >= self.at:
            step, (self.at, self._step) = self._step, next(self._steps)
            match step:
                case Step.WARN if now < self.at:
                    self._warn(now - self._begun, self.where())
                case Step.STOP:
                    self._patience = now + self._grace
                    if not self.lead.lost.is_set():
                        self._stopped = True
                        self.lead.ask_to_stop(TIME_LIMIT_EXCEEDED)
                case Step.GIVE_UP if now < self._patience:
                    self._steps = itertools.chain([(self.at, self._step)], self._steps)
                    self.at, self._step = self._patience, Step.GIVE_UP
                case Step.GIVE_UP if self._first.acquire(blocking=False):
                    try:
                        self._give_up(now - self._begun, self.where())
                    finally:
                        self._given_up.set()


class WatchdogThread:
    """Watches all work of a run, in one thread. That starts with the first work that may take too long.

    Args:
        clock: of the run.
        start: starts a thread that does this.
    """

    def __init__(self, clock: Clock, start: Callable[[Callable[[], None]], object]) -> None:
        self.clock, self._start = clock, start
        self._watches = dict[WorkDeadline, None]()  # each step on a dict is atomic
        self._wake, self._wake_at, self._closed = threading.Event(), math.inf, False
        self._starting = threading.Lock()
        self._started = False

    def add(self, watch: WorkDeadline) -> None:
        """Watch this."""
        self._watches[watch] = None
        if watch.at == math.inf:
            return
        with self._starting:
            started, self._started = self._started, True
        if not started:
            self._start(self._run)
        elif watch.at < self._wake_at:
            self._wake.set()

    def discard(self, watch: WorkDeadline) -> None:
        """Watch this no more."""
        self._watches.pop(watch, None)

    def where(self, lead: Stoppable) -> str:
        """Return the `describe_stack` of the work that runs under this; "" if there is none."""
        return next((watch.where() for watch in tuple(self._watches) if watch.lead is lead), "")

    def threads(self, lead: Stoppable | None = None) -> set[int]:
        """Return the native ids of the threads whose work has not returned: all of them, or those under `lead`."""
        return {watch.native_thread for watch in tuple(self._watches) if lead is None or watch.lead is lead}

    def close(self) -> None:
        """End the thread."""
        self._closed = True
        self._wake.set()

    def _run(self) -> None:
        while not self._closed:
            self._wake.clear()
            self._wake_at = math.inf  # so that whatever is added from now on wakes us
            now = self.clock.now()
            for watch in tuple(self._watches):
                watch.attend(now)
            self._wake_at = min((watch.at for watch in tuple(self._watches)), default=math.inf)
            self.clock.wait(self._wake, self._wake_at - now)


awaited_coroutines = dict[int, Any]()
"""The coroutines of async work, by the threads that wait for them."""


def describe_stack(thread: int) -> str:
    """Say where the program's own code stands in a thread: `. It is at fetch.py:31 in perform: line.recv(1)`, or "".

    Args:
        thread: its `threading.get_ident()`.
    """
    frames = list(_frames_of(awaited_coroutines[thread])) if thread in awaited_coroutines else _frames_in(thread)
    if not frames:
        return ""
    first = next((frame for frame in frames if not _is_library(frame)), frames[0])  # Celery may call the program, say
    own = functools.partial(_is_same_application, first.f_code.co_filename)
    frame = next(frame for frame in reversed(frames) if own(frame.f_code.co_filename))
    (line,) = traceback.StackSummary.extract([(frame, frame.f_lineno)])
    return f". It is at {os.path.basename(line.filename)}:{line.lineno} in {line.name}: {line.line}".removesuffix(": ")


def _frames_of(coroutine: Any) -> Iterator[FrameType]:
    """Yield the frames of a coroutine that waits, and of what it waits for."""
    while frame := getattr(coroutine, "cr_frame", None):
        yield frame
        coroutine = coroutine.cr_await


def _frames_in(thread: int) -> list[FrameType]:
    """Return the frames of the work in a thread; none if it is a greenlet of gevent, say."""
    last = frame_of(thread)
    frames = [frame for frame, _ in traceback.walk_stack(last)][::-1] if last else []
    ours = next((place for place, frame in enumerate(frames) if package_of(frame) == "politics"), 0)
    # A library that traces threads may call ours.
    return list(itertools.dropwhile(lambda frame: package_of(frame) in _CALLER_PACKAGES, frames[ours:]))


def _is_library(frame: FrameType) -> bool:
    path = frame.f_code.co_filename
    return "site-packages" in path or "dist-packages" in path or path.startswith(os.path.dirname(os.__file__))


def _is_same_application(first: str, other: str) -> bool:
    """Return whether a file belongs to the same program as the first one, and not to a library that it uses."""
    installed = ("site-packages" in first, "dist-packages" in first)
    beside = other.startswith(os.path.join(os.path.dirname(first), "")) and os.path.isabs(first)
    return other == first or (beside and installed == ("site-packages" in other, "dist-packages" in other))
