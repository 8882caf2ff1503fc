"""Ends the tasks that an async job, a queued task or a `lead` block owns, before its lease is released.

In the application's loop, a task that a job has created may be the application's, such as a writer that starts on first
use. So a run *owns* only the tasks that it has both created and stopped waiting for:

- the branches of a `gather` that has failed or was canceled, at any depth;
- the tasks of the `asyncio.wait` at which it was canceled. A library's `asyncio.wait` does not count, because it may
  include the reader of a shared connection.

In our own loop, a run also *adopts* every other task that its code creates. Owned tasks end in three steps:

1. If the job has returned, they get `grace` to finish, unless the run is stopped meanwhile.
2. They are canceled once. If that would cancel a task that others wait for, that task may finish first.
3. Those that survive are canceled repeatedly, shortly before the lease stops protecting them. So are the branches of a
   canceled `gather` that the job is still waiting for.
"""

import asyncio
import contextlib
import math
from collections.abc import Callable
from types import FrameType

from election.runtime.loggers import warn_once
from politics.runtime.async_jobs import task_internals
from politics.runtime.async_jobs.deferred_cancellation import DeferredCancellation
from politics.runtime.async_jobs.task_internals import Task
from politics.runtime.async_jobs.task_search import MarkedTasks
from politics.runtime.loggers import guarded_logger
from politics.runtime.run.error_text import causes_of
from politics.runtime.run.outcome import TasksLeftRunning
from politics.runtime.run.stack import is_library_frame, package_of

log = guarded_logger("politics")

DEFAULT_GRACE_SECONDS = 10.0
"""For a `lead` block and an isolated run, which do not know of a `grace`."""
CLEAN_UP_SHARE = 0.8
"""Step 3 begins after this share of `grace`, or of the time to stop that follows the lease's expiry."""
FIRST_REPEAT_SECONDS = 0.01
"""The first pause between the cancellations of step 3. It doubles, so that any clean-up gets to its end."""


class RunTasks:
    """The tasks of one run. Use it in the run's event loop: call `begin` and later `end` in the task that runs the job.

    Args:
        grace: seconds for step 1, and for the clean-up after a stop.
        remaining: returns the seconds until the lease expires.
        stop_seconds: for how long after that expiry no other worker starts the job.
    """

    _marked: MarkedTasks

    def __init__(
        self, grace: float, remaining: Callable[[], float] = lambda: math.inf, stop_seconds: float = math.inf
    ) -> None:
        self._grace = grace
        self._remaining = remaining
        self._stop_seconds = stop_seconds
        self._packages = set[str]()
        self._adopted = set[Task]()
        self._others = set[Task]()
        """The tasks that the last search has found, but that the run does not own."""
        self._ending = set[Task]()
        """The tasks that have reached step 2."""
        self._cut_short = set[str]()
        """The names of the tasks whose work we have canceled."""
        self._finishing: asyncio.Timeout | None = None
        """The limit of step 1, during that step."""
        self._timer: asyncio.TimerHandle | None = None
        """Starts or continues step 3. None until `stop`."""
        self._stopped_at = math.inf
        self._expires_at = math.inf
        self._is_active = False
        """True from `begin` until `end` returns. At other times, `stop` and `end` do nothing."""

    def trust(self, work: object, package: str = "") -> None:
        """Count a coroutine's package, and another one, as the application's, even if they are installed."""
        self._packages |= {task_internals.package_of_coroutine(work), package}

    def is_application(self, frame: FrameType) -> bool:
        """Return whether the frame runs the application's code."""
        return package_of(frame) in self._packages or not is_library_frame(frame)

    def begin(self) -> None:
        """Call this just before the job's first line."""
        self._marked = MarkedTasks()
        self._is_active = True

    def adopt(self, task: Task) -> None:
        """Own this task, although the job has not stopped waiting for it."""
        self._adopted.add(task)
        task.add_done_callback(self._adopted.discard)

    def stop(self, *, canceling: Task | None = None, seconds_ago: float = 0.0) -> None:
        """Note that the run has to stop: skip or end step 1, and schedule step 3. Only the first call counts.

        Args:
            canceling: the job's task, if the caller is about to cancel it.
            seconds_ago: when the stop was requested. A blocked loop gets that news late.
        """
        if self._timer or not self._is_active:
            return
        if canceling:  # the job may catch its cancellation, and leave no traceback to tell where it was
            self._adopt_from_wait(task_internals.frames_of_task(canceling))
        if self._finishing and not self._finishing.expired():
            self._finishing.reschedule(0)
        loop = asyncio.get_running_loop()
        self._stopped_at = self._expires_at = loop.time() - seconds_ago
        self._timer = loop.call_later(self._seconds_to_clean_up(), self._cancel_survivors)

    def forget(self) -> None:
        """Leave the tasks alone. Call this instead of `end` if the job's coroutine may no longer await."""
        if self._is_active:
            self._marked.stop_marking()
        self._is_active = False
        if self._timer:
            self._timer.cancel()

    async def end(
        self, error: BaseException | None, deferred: DeferredCancellation, *, stays: bool = False
    ) -> TasksLeftRunning | None:
        """End the owned tasks. If the job has returned and that cuts work short, return the error to report.

        Args:
            error: what the job has raised, if anything.
            deferred: gets the caller's cancellation, which only ends step 1.
            stays: the lease is held after the job has returned, so step 1 lasts until `stop`.
        """
        if not self._is_active:
            return None
        self._marked.stop_marking()
        try:
            if self._marked.may_exist:  # often only a callback has the mark, and is gone after one turn of the loop
                with deferred.catching():
                    await asyncio.sleep(0)
            if not (self._adopted or self._marked.may_exist or self._cut_short):
                return None
            if error:
                self._adopt_from_canceled_waits(error)
            tasks = await self._find(deferred)
            if tasks and not (error or self._timer or deferred.error):
                await self._let_finish(tasks, deferred, stays)
                tasks = await self._find(deferred)
            while tasks:  # a task that ends may leave others behind
                await self._cancel(tasks, deferred)
                tasks = await self._find(deferred)
        finally:
            self.forget()
        if error or not self._cut_short:
            return None
        return TasksLeftRunning(", ".join(sorted(self._cut_short)))

    def warn(self, name: str, *, of_libraries: bool = False) -> None:
        """Warn of the tasks that `end` has left running. A library's may belong to a shared pool, or to a bot."""
        for task in self._others:
            function, frame = task_internals.describe_work(task)
            if frame and not task.cancelling() and (of_libraries or self.is_application(frame)):
                message = (
                    "%s: the task %s is still running after the coroutine that started it, so it may run beside the "
                    "next leader. Start it in an asyncio.TaskGroup, or cancel it when your coroutine ends. If it is "
                    "meant to stay, pass context=contextvars.Context() to create_task()"
                )
                warn_once(log, message, name, function)
        self._others = set()

    # Which tasks the run owns.

    async def _find(self, deferred: DeferredCancellation) -> set[Task]:
        """Like `_search`, but a cancellation does not interrupt it."""
        while True:
            with deferred.catching():
                return await self._search()

    async def _search(self) -> set[Task]:
        """Return the owned tasks that have not finished."""
        marked = await self._marked.find() if self._marked.may_exist else set()
        owned = self._adopted.union(filter(task_internals.is_abandoned_branch, marked))
        self._others = marked - owned
        return {task for task in owned if not task.done()} - {asyncio.current_task()}

    def _adopt_from_canceled_waits(self, error: BaseException) -> None:
        for cause in causes_of(error):
            if isinstance(cause, asyncio.CancelledError):
                self._adopt_from_wait(task_internals.frames_of_error(cause))

    def _adopt_from_wait(self, frames: list[FrameType]) -> None:
        def is_application(frame: FrameType) -> bool:  # the first frame is the job's, or contains the `lead` block
            return package_of(frame) == package_of(frames[0]) or self.is_application(frame)

        for task in task_internals.tasks_of_wait(frames, is_application):
            if task in self._marked:
                self.adopt(task)

    # Step 1.

    async def _let_finish(self, tasks: set[Task], deferred: DeferredCancellation, stays: bool) -> None:
        with deferred.catching(), contextlib.suppress(TimeoutError):
            async with asyncio.timeout(None if stays else self._grace) as self._finishing:
                while working := [task for task in tasks if stays or not task_internals.only_waits(task)]:
                    await asyncio.wait(working)
                    tasks = await self._search()
        self._finishing = None

    # Step 2.

    async def _cancel(self, tasks: set[Task], deferred: DeferredCancellation) -> None:
        self.stop()
        self._ending = tasks
        shared = {task: self._shared_work_of(task) for task in tasks}  # first, because canceling changes the answer
        for task in tasks:
            self._cancel_after(task, shared[task])
        await deferred.wait(*tasks)
        for task in tasks:
            if not task.cancelled() and isinstance(task.exception(), Exception):
                log.error("a leftover task failed during cancellation", exc_info=task.exception())
        tasks.clear()  # they hold the run's mark, which would cost another search

    def _shared_work_of(self, task: Task) -> Task | None:
        """Return a task that others need, and that canceling `task` would cancel too. It may be `task` itself."""
        if task not in self._adopted and task_internals.count_waiters(task):
            return task
        for awaited in task_internals.awaited_tasks(task):
            is_shared = awaited not in self._marked or task_internals.count_waiters(awaited) > 1
            if is_shared and awaited not in self._ending:
                return awaited
        return None

    def _cancel_after(self, task: Task, shared: Task | None) -> None:
        """Cancel a task once `shared` has finished, unless it is cleaning up after another cancellation."""
        if task.done() or task.cancelling():
            return
        if shared:
            shared.add_done_callback(lambda _: self._cancel_after(task, self._shared_work_of(task)))
        else:
            self._cut(task)

    def _cut(self, task: Task) -> None:
        if not task.done() and not task_internals.only_waits(task):
            self._cut_short.add(task_internals.describe_work(task)[0])
        task.cancel()

    # Step 3.

    def seconds_protected(self) -> float:
        """After `stop`, return the time until another worker is about to start the job. A renewal adds to it."""
        now = asyncio.get_running_loop().time()
        if remaining := self._remaining():
            self._expires_at = now + remaining
        else:  # a term can also end before its expiry, as when the store shows another holder
            self._expires_at = min(now, self._expires_at)
        return self._expires_at + CLEAN_UP_SHARE * self._stop_seconds - now

    def _seconds_to_clean_up(self) -> float:
        """Return the time left until step 3."""
        end_of_grace = self._stopped_at + CLEAN_UP_SHARE * self._grace
        return max(0.0, min(end_of_grace - asyncio.get_running_loop().time(), self.seconds_protected()))

    def _cancel_survivors(self, pause: float = FIRST_REPEAT_SECONDS) -> None:
        loop = asyncio.get_running_loop()
        if (seconds := self._seconds_to_clean_up()) >= FIRST_REPEAT_SECONDS:
            self._timer = loop.call_later(seconds, self._cancel_survivors)
            return
        self._marked.find().add_done_callback(self._cut_survivors)
        self._timer = loop.call_later(pause, self._cancel_survivors, 2 * pause)

    def _cut_survivors(self, marked: asyncio.Future[set[Task]]) -> None:
        for task in self._ending.union(filter(task_internals.is_abandoned_branch, marked.result())):
            self._cut(task)
