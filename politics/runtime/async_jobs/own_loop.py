"""Our own event loop, for workers that `async with` has not started. `event_loop.py` has the rules for every loop.

- **All async jobs in a process share this loop** on a dedicated thread, until the last life cycle that uses it ends. A
  module-level client therefore works in every iteration and every worker, and can answer pings between iterations.
- **Nothing outlives its iteration**, or it would keep running under the next leader. A run owns the tasks that it
  creates, and waits for its calls in threads. Tasks created by installed libraries are exempt, because connection pools
  need them. What counts is the code that created a task, not the code that runs in it.
"""

import asyncio
import contextlib
import functools
import math
import sys
import threading
from collections.abc import Callable, Coroutine
from concurrent.futures import Executor, Future
from types import FrameType
from typing import Any

from election.clock import SystemClock
from election.errors import BadPolicy
from election.runtime.forks import ProcessLocal
from election.runtime.greenlets import join_thread
from election.runtime.overrides import FakeMachine, current_fake_machine
from politics.runtime.async_jobs.event_loop import (
    CLOSE_TIMEOUT_SECONDS,
    JobExecutor,
    JobLoop,
    LoopCall,
    LoopRun,
    call_soon,
    current_run,
)
from politics.runtime.async_jobs.loop_probe import LoopProbe
from politics.runtime.async_jobs.pool_calls import RunInExecutor
from politics.runtime.async_jobs.run_tasks import DEFAULT_GRACE_SECONDS, RunTasks
from politics.runtime.life_cycle import LifeCycle, current_life_cycle
from politics.runtime.loggers import guarded_logger
from politics.runtime.mistakes.second_loop import CHOOSE_A_LOOP, OWN_LOOP_THREAD, add_wrong_loop_hint
from politics.runtime.processes.child_processes import current_children, work_for
from politics.runtime.run.protocols import WorkTerm
from politics.runtime.run.stack import MONITORING_PACKAGES, package_of
from politics.runtime.run.user_code import main_thread_ended

log = guarded_logger("politics")


_TASK_WRAPPER_PACKAGES = {"asyncio", "concurrent", *MONITORING_PACKAGES}
"""Packages that create tasks on behalf of their callers."""


def run_isolated(work: Coroutine[Any, Any, object], term: WorkTerm) -> object:
    """Run an async job that has this process to itself, and return its result."""
    run = _OwnRun(work, term, RunTasks(DEFAULT_GRACE_SECONDS))

    async def main() -> None:
        loop = asyncio.get_running_loop()
        if loop.get_task_factory() is None:
            loop.set_task_factory(_make_task)
        await run.perform()
        run.end()

    asyncio.run(main())  # it waits for the job's threads
    return run.result()


class _OwnRun(LoopRun):
    """A run that owns every task that its code creates."""

    def track(self, task: asyncio.Task[Any], frame: FrameType | None) -> None:
        """Adopt a task if application code created it. `frame` is where it was created."""
        while frame and package_of(frame) in _TASK_WRAPPER_PACKAGES:
            frame = frame.f_back
        if frame and self.tasks.is_application(frame):
            self.tasks.adopt(task)


def _make_task(loop: asyncio.AbstractEventLoop, work: Any, **options: Any) -> asyncio.Task[Any]:
    task = asyncio.Task(work, loop=loop, **options)
    context = options.get("context")
    run = current_run() if context is None else context.copy().run(current_run)  # the original may be in use
    if isinstance(run, _OwnRun):
        run.track(task, sys._getframe(1))
    return task


class _DefaultExecutor(JobExecutor):
    """The loop's default executor. Calls from a run go to that run's threads."""

    def submit[T](self, call: Callable[..., T], /, *args: Any, **options: Any) -> Future[T]:
        run = current_run()
        if run:
            return run.threads.submit(call, *args, **options)
        return super().submit(call, *args, **options)


def _run_in_executor(
    loop: asyncio.AbstractEventLoop, executor: Executor | None, func: Callable[..., object], *args: object
) -> asyncio.Future[Any]:
    """The loop's `run_in_executor`. It tells a run about its calls in the application's pools."""
    run_in_executor: RunInExecutor = functools.partial(type(loop).run_in_executor, loop)
    run = current_run()
    if run:
        return run.pool_calls.start(run_in_executor, executor, func, *args)
    return run_in_executor(executor, func, *args)


def _track_children_by_job(loop: asyncio.AbstractEventLoop) -> None:
    """Tell `work_for` whose turn it is at each step of a task. All async jobs start their children on one thread."""
    call_soon: Callable[..., asyncio.Handle] = loop.call_soon

    def step(callback: Callable[..., object], *args: object) -> None:
        work_for(current_children.get())
        callback(*args)
        # A traceback can keep this frame. It must not lead back to the future with the error.
        del callback, args

    # A task schedules each of its steps with `call_soon`, and asyncio has no other hook for them.
    loop.call_soon = functools.partial(call_soon, step)  # type: ignore[method-assign, assignment]


class _LoopHolder:
    """The process's event loop, if there is one, and the lock that guards it and its `users`."""

    def __init__(self) -> None:
        self.lock = threading.Lock()
        self.loop: OwnLoop | None = None


_holder = ProcessLocal(_LoopHolder)


def event_loop_for(life_cycle: LifeCycle) -> JobLoop:
    """Return the life cycle's event loop. Unless it has the application's, it gets ours on first use."""
    holder = _holder.get()
    with holder.lock:
        if life_cycle.loop is None:
            test = current_fake_machine() if life_cycle.rehearsed else None
            if test:
                loop = OwnLoop(test)  # under `politics.testing`, each worker simulates a separate process
            elif holder.loop and holder.loop.is_alive():
                loop = holder.loop
            else:
                loop = holder.loop = OwnLoop(None)
            loop.users.add(life_cycle)
            life_cycle.loop = loop
        assert isinstance(life_cycle.loop, JobLoop)
        return life_cycle.loop


class OwnLoop(JobLoop):
    """An event loop on a dedicated thread.

    Args:
        test: the fake machine that schedules the loop in a test, or None.
    """

    _run_class = _OwnRun

    def __init__(self, test: FakeMachine | None) -> None:
        self.users = set[LifeCycle]()
        """The life cycles that may still use the loop."""
        self._loop = test.event_loop() if test else asyncio.new_event_loop()
        self._closing = False
        """Whether the last user has left. `leave` sets it."""
        self._tasks = dict[asyncio.Task[Any], LifeCycle]()
        """The task of each running call -> its life cycle. Only the loop's thread uses it."""
        if test:
            self._thread = test.thread(self._run, OWN_LOOP_THREAD)
        else:
            self._thread = threading.Thread(target=self._run, name=OWN_LOOP_THREAD, daemon=True)
        self.probe = None if test else LoopProbe(self._loop, self._thread)
        self._started = threading.Event()
        """Set once the loop runs, or has failed to start."""
        self._failure = ""
        """Why the loop could not start, if it could not. It is assigned before `_started` is set."""
        self._thread.start()

    def _run(self) -> None:
        try:
            self._run_loop()
        except RuntimeError as exc:
            if not self._started.is_set():  # greenlets share a thread, which already runs another loop
                self._failure = str(exc)
                self._started.set()
            elif not main_thread_ended(exc):  # at exit, the executor may be unable to start its shutdown thread
                raise

    def _run_loop(self) -> None:
        with asyncio.Runner(loop_factory=lambda: self._loop) as runner:
            loop = runner.get_loop()
            asyncio.set_event_loop(loop)  # some libraries look it up outside of a coroutine
            loop.set_task_factory(_make_task)
            _track_children_by_job(loop)
            loop.set_default_executor(_DefaultExecutor())
            vars(loop)["run_in_executor"] = functools.partial(_run_in_executor, loop)
            loop.call_soon(self._started.set)
            while not self._closing:
                # A task that a job has started stops the loop if it raises one of these. Other jobs must continue.
                with contextlib.suppress(SystemExit, KeyboardInterrupt):
                    loop.run_forever()

    def is_alive(self) -> bool:
        return self._thread.is_alive()

    def is_inside(self, life_cycle: LifeCycle) -> bool:
        return threading.current_thread() is self._thread

    def job_threads(self) -> list[threading.Thread]:
        return [self._thread]

    def leave(self, life_cycle: LifeCycle) -> None:
        """Cancel a life cycle's calls, as the end of a process would. A job that is still running has been abandoned.

        After the last life cycle, cancel all tasks, close async generators and wait for the loop to close.
        """
        holder = _holder.get()
        with holder.lock:
            self.users.discard(life_cycle)
            self._closing = not self.users
            if self._closing and holder.loop is self:
                holder.loop = None
        call_soon(self._loop, self._cancel, life_cycle)
        if self._closing:
            join_thread(self._thread, CLOSE_TIMEOUT_SECONDS)
            if self._thread.is_alive():
                log.warning("a task in the event loop ignores cancellation, and will run until the process exits")

    def _cancel(self, life_cycle: LifeCycle) -> None:
        for task, user in self._tasks.items():
            if user is life_cycle:
                task.cancel()
        if self._closing:
            self._loop.stop()

    def _complete(self, call: LoopCall) -> object:
        if current_life_cycle().refuses_async_jobs:  # a lambda or a decorator has hidden this one from `start`
            call.work.close()
            raise BadPolicy(CHOOSE_A_LOOP)
        SystemClock().wait(self._started, math.inf)
        if self._failure:
            call.work.close()
            hint = "Under gevent and eventlet, use `def` instead of `async def`, or pass announce=False"
            raise RuntimeError(f"{self._failure}. {hint}")
        self._loop.call_soon_threadsafe(self._start, call, current_life_cycle())
        self._wait_for_end(call)
        try:
            return call.result()
        except Exception as error:
            add_wrong_loop_hint(error)
            raise

    def _start(self, call: LoopCall, life_cycle: LifeCycle) -> None:
        task = self._loop.create_task(call.perform())
        self._tasks[task] = life_cycle
        task.add_done_callback(self._tasks.pop)
        task.add_done_callback(lambda _: call.end())
