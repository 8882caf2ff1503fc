"""Runs async jobs in an event loop: what is the same in our own loop (`own_loop.py`) and in the application's.

Only a job's coroutine runs in the loop. A thread holds the lease and waits for that coroutine, so a blocked loop delays
neither renewals nor time limits.

- **A job that has been given up does not start.** Its term is checked in the same step that starts it.
- **The loop itself cancels the job**, prompted by `term.lost` and by a timer at lease expiry.
- **A job is cancelled once**, because a second cancellation would interrupt its clean-up. If it keeps running, the
  lease is held until `grace` is over, as for a blocking call: two processes running the job is worse than none.
- **A job that we have cancelled is not done**, even if it returns, unless it has called its task's `uncancel()`.
- **A call ends only after the tasks that it owns.** `run_tasks.py` says which those are.
- **Each run has its own threads** for `asyncio.to_thread`. Cancelling such a call does not end its thread, so the run
  waits for them. `pool_calls.py` does the same for other thread pools.
"""

import abc
import asyncio
import contextlib
import math
import threading
from collections.abc import Callable, Coroutine
from concurrent.futures import Future, ThreadPoolExecutor
from contextvars import ContextVar
from typing import Any

from election.clock import SystemClock
from election.errors import LeadershipLost
from politics.runtime.async_jobs.blocking_waits import note_async_job
from politics.runtime.async_jobs.deferred_cancellation import DeferredCancellation
from politics.runtime.async_jobs.loop_probe import BLOCKED_LOOP_SECONDS, LoopProbe
from politics.runtime.async_jobs.pool_calls import PoolCalls
from politics.runtime.async_jobs.run_tasks import RunTasks
from politics.runtime.life_cycle import LifeCycle, current_life_cycle
from politics.runtime.loggers import guarded_logger
from politics.runtime.processes.child_processes import current_children
from politics.runtime.run.outcome import CanceledBeforeStart
from politics.runtime.run.protocols import WorkTerm
from politics.runtime.run.stack import application_line, awaited_coroutines, trim_traceback
from politics.runtime.run.user_code import AsyncUserCode, exit_forked_children
from politics.runtime.stopping.time_limits import current_stop_seconds

log = guarded_logger("politics")


CLOSE_TIMEOUT_SECONDS = 5.0
"""How long a stopping worker waits for cancelled tasks that hold no lease."""


class LoopCall:
    """A coroutine that a thread has handed to a loop: a queued task, the source of a `Scheduler.each`, or a `LoopRun`.

    The loop runs `perform` in a task, and then calls `end`. The thread waits for `ended`, and then calls `result`.

    Args:
        work: the coroutine.
        label: its name in logs.
        term: the coroutine is cancelled when this term is lost. A source has none.
        tasks: ends the tasks that it owns.
    """

    _stays = False
    """Whether the lease is held after the coroutine has returned, so that its tasks may run until the term ends."""

    def __init__(self, work: Coroutine[Any, Any, object], label: str, term: WorkTerm | None, tasks: RunTasks) -> None:
        self.work = work
        self.label = label
        self.term = term
        self.tasks = tasks
        tasks.trust(work)
        self.ended = threading.Event()
        self.has_started = False
        self.has_returned = False
        self.was_cancelled = False
        """Whether we or the application have cancelled it. It then does not start, and is not cancelled again."""
        self._task: asyncio.Task[Any] | None = None
        """The task that awaits the coroutine, until that has ended."""
        self._earlier_cancellations = 0
        """That task's `cancelling()` before our cancellation. A hand-written timeout leaves its request there."""
        self._result: object = None
        self._errors = list[BaseException]()
        """What the coroutine has raised, until `result` pops it.

        A task would keep the error, whose traceback often leads back to the task, as through `asyncio.timeout`. The
        job's variables would then wait for a garbage collection. And a task's `SystemExit` stops the whole loop.
        """

    # Called in the loop.

    async def perform(self) -> None:
        """Await the coroutine, unless it has been given up, record how it ends, and end its tasks."""
        unsubscribe = self._cancel_when_lost()
        try:
            await self._await_work()
            if not self.ended.is_set():  # otherwise the loop is closed, and this coroutine is being collected
                await self._end_tasks()
        finally:
            unsubscribe()

    async def _await_work(self) -> None:
        self._task = asyncio.current_task()
        try:
            async with AsyncUserCode():
                if self.term:
                    self.term.check()  # the loop may have been blocked for so long that another process has the job
                if self.was_cancelled:
                    raise asyncio.CancelledError
                self._begin()
                with exit_forked_children("async job", self.label, self.ended.is_set):
                    self._result = await self.work
                if self.was_cancelled and self._task and self._task.cancelling() > self._earlier_cancellations:
                    raise asyncio.CancelledError  # it has caught ours, so it may have skipped work
                self.has_returned = True
        except BaseException as error:  # noqa: BLE001 - `result` raises it
            self._errors.append(error)
        finally:
            self._task = None

    def _begin(self) -> None:
        self.has_started = True
        self.tasks.begin()

    async def _end_tasks(self) -> None:
        error = self._errors[0] if self._errors else None
        left_running = await self.tasks.end(error, DeferredCancellation(), stays=self._stays)
        if left_running:
            self.has_returned = False
            # The tasks of a job that stays are meant to run until its term ends.
            self._errors.append(asyncio.CancelledError() if self._stays else left_running)

    def _cancel_when_lost(self) -> Callable[[], object]:
        """Subscribe to the loss of the term, and return the function that unsubscribes."""
        if not self.term:
            return lambda: None
        loop = asyncio.get_running_loop()
        return self.term.lost.subscribe(lambda: call_soon(loop, self._cancel_if_lost, SystemClock().now()))

    def _cancel_if_lost(self, since: float) -> None:
        if self.term and self.term.lost.is_set():
            self.cancel(seconds_ago=SystemClock().now() - since)

    def cancel(self, seconds_ago: float = 0.0) -> None:
        """Cancel the coroutine, unless that has been done, and then its tasks. One that has not started never will."""
        self.tasks.stop(canceling=self._task, seconds_ago=seconds_ago)
        if self._task and not self.was_cancelled:
            self._earlier_cancellations = self._task.cancelling()
            self._task.cancel()
        self.was_cancelled = True

    def end(self) -> None:
        """Wake the thread that waits for this call."""
        if not self.has_started:
            self.work.close()  # avoids a "never awaited" warning
        self.ended.set()

    # Called on the thread that waits.

    def result(self) -> object:
        """Return the coroutine's result, or raise its error.

        Raises:
            LeadershipLost: it was cancelled, or did not start, because its term is lost.
            RuntimeError: something else has cancelled it.
        """
        if self.has_returned:
            return self._result
        if not self._errors:  # its task was cancelled before `perform` began
            self._errors.append(asyncio.CancelledError())
        try:
            raise self._errors.pop()
        except asyncio.CancelledError as cancellation:
            if self.term:
                self.term.check()
            message = "the work was cancelled, and not because leadership was lost"
            raise RuntimeError(message) from trim_traceback(cancellation)


class LoopRun(LoopCall):
    """A call of a job under a lease. Unlike other calls, it is cancelled at the lease's expiry, and has `threads`.

    See `JobLoop.run_job` for the arguments.
    """

    term: WorkTerm

    def __init__(
        self, work: Coroutine[Any, Any, object], term: WorkTerm, tasks: RunTasks, stays: bool = False, package: str = ""
    ) -> None:
        super().__init__(work, term.label, term, tasks)
        self._stays = stays
        tasks.trust(work, package)  # the coroutine may come from a library's decorator
        self.threads = JobExecutor()
        """The default executor for the job, and for the tasks that it starts, until the run has ended."""
        self.pool_calls = PoolCalls()
        self._timer: asyncio.TimerHandle | None = None

    async def perform(self) -> None:
        self._cancel_at_expiry()  # before `_begin`, or the timer would keep the mark of the run's tasks alive
        try:
            await super().perform()
        finally:
            if self._timer:
                self._timer.cancel()

    def _begin(self) -> None:
        super()._begin()
        _current_run.set(self)

    def cancel(self, seconds_ago: float = 0.0) -> None:
        self.pool_calls.is_stopped = True
        super().cancel(seconds_ago)

    def _cancel_at_expiry(self) -> None:
        """Cancel the job if the term is lost. Otherwise check again when the lease expires, as renewals move that."""
        if self.term.lost.is_set():
            self.cancel()
        else:
            self._timer = asyncio.get_running_loop().call_later(self.term.remaining(), self._cancel_at_expiry)

    def close_threads(self) -> None:
        """Wait for the calls in `threads`. The lease is held meanwhile."""
        self.threads.shutdown()


_current_run = ContextVar[LoopRun]("politics_run")


def current_run() -> LoopRun | None:
    """Return the run that has started the current task, unless that run has ended."""
    run = _current_run.get(None)
    if run is None or run.ended.is_set():
        return None
    return run


class JobExecutor(ThreadPoolExecutor):
    """Attributes the processes that a call starts to the job that has submitted the call."""

    def __init__(self) -> None:
        super().__init__(thread_name_prefix="asyncio")

    def submit[T](self, call: Callable[..., T], /, *args: Any, **options: Any) -> Future[T]:
        children = current_children.get()
        if children:
            call = children.tracking()(call)  # a context manager from `contextlib` is also a decorator
        return super().submit(call, *args, **options)


class JobLoop(abc.ABC):
    """Runs the coroutines of many threads in one event loop, so that they can share clients and locks.

    Call `run_job` and `wait` on one of a `LifeCycle`'s threads. They raise as `LoopCall.result` does.
    """

    _loop: asyncio.AbstractEventLoop
    _thread: threading.Thread
    """The thread that runs the loop."""
    _run_class: type[LoopRun]
    probe: LoopProbe | None
    """None under the fake clock, where a loop runs only in its turn."""

    def run_job(self, work: Coroutine[Any, Any, object], term: WorkTerm, *, stays: bool, package: str) -> object:
        """Run a job that has a lease, and return its result.

        Args:
            work: the job's coroutine.
            term: the job is cancelled when this term is lost.
            stays: the lease is held after the job returns, so its leftover tasks may run until `term.lost` is set. If
                such a job is given up before its first line, the error is `CanceledBeforeStart`.
            package: the package that defines the job. Its code counts as the application's, even if it is installed.
        """
        life_cycle = current_life_cycle()
        note_async_job(life_cycle, term.name)
        tasks = RunTasks(life_cycle.grace, term.remaining, current_stop_seconds.get())
        run = self._run_class(work, term, tasks, stays, package)
        awaited_coroutines[threading.get_ident()] = work
        try:
            return self._complete(run)
        except LeadershipLost as lost:
            if stays and not run.has_started:
                raise CanceledBeforeStart(*lost.args) from None
            raise
        finally:
            del awaited_coroutines[threading.get_ident()]
            run.close_threads()
            run.pool_calls.wait()

    def wait(self, work: Coroutine[Any, Any, object], label: str, term: WorkTerm | None = None) -> object:
        """Run a queued task or a source, and return its result. See `LoopCall` for the arguments."""
        return self._complete(LoopCall(work, label, term, RunTasks(current_life_cycle().grace)))

    @abc.abstractmethod
    def is_inside(self, life_cycle: LifeCycle) -> bool:
        """Return whether the caller would block a loop that the life cycle needs, and so must not wait for its end."""

    @abc.abstractmethod
    def job_threads(self) -> list[threading.Thread]:
        """Return the loop's thread if only jobs use it, so that its child processes are theirs."""

    @abc.abstractmethod
    def leave(self, life_cycle: LifeCycle) -> None:
        """End what a finishing life cycle still has in the loop."""

    @abc.abstractmethod
    def _complete(self, call: LoopCall) -> object:
        """Start a call in the loop, wait for it with `_wait_for_end`, and return its result."""

    def _wait_for_end(self, call: LoopCall) -> None:
        """Wait for a call. If it is slow, probe the loop once, to tell a long job from a blocked loop."""
        if self._wait(call.ended, BLOCKED_LOOP_SECONDS):
            return
        responsive = threading.Event()
        call_soon(self._loop, responsive.set)
        if not self._wait(responsive, BLOCKED_LOOP_SECONDS):
            message = (
                "%s is waiting because async code blocks the event loop%s; "
                "run blocking calls with `await asyncio.to_thread(...)`"
            )
            log.warning(message, call.label, application_line(self._thread))
        self._wait(call.ended, math.inf)

    def _wait(self, event: threading.Event, seconds: float) -> bool:
        """Wait for an event that the loop will set, and return whether it has."""
        return SystemClock().wait(event, seconds)


def call_soon(loop: asyncio.AbstractEventLoop, callback: Callable[..., object], *args: object) -> None:
    """Have the loop call `callback`, unless the loop is closed. Thread-safe."""
    with contextlib.suppress(RuntimeError):
        loop.call_soon_threadsafe(callback, *args)
