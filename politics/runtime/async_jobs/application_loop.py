"""The application's event loop, for `async with worker:`. `event_loop.py` has the rules for every loop.

We are a guest in that loop. It gets no task factory, and no task between runs. The processes that a job starts are left
to the application, and so are most of its tasks: see `run_tasks.py`.

Our only change to the loop is `_RunInExecutor`, from the first async job on. Without it, a cancelled job's
`asyncio.to_thread` call would continue beside the next run, and a few long calls would use up the default executor.
"""

import asyncio
import contextvars
import functools
import signal
import threading
from collections.abc import Callable
from concurrent.futures import Executor, ThreadPoolExecutor
from typing import Any

from election.clock import uptime
from election.runtime.callables import is_raised_in
from election.runtime.forks import fork_detector
from election.runtime.signals import handlers_of, is_from_signal_handler
from politics.runtime.async_jobs.deferred_cancellation import DeferredCancellation
from politics.runtime.async_jobs.event_loop import (
    CLOSE_TIMEOUT_SECONDS,
    JobExecutor,
    JobLoop,
    LoopCall,
    LoopRun,
    call_soon,
)
from politics.runtime.async_jobs.loop_probe import LoopProbe, has_ended
from politics.runtime.life_cycle import LifeCycle, current_life_cycle
from politics.runtime.run.error_text import causes_of
from politics.runtime.run.outcome import LoopEnded
from politics.runtime.run.stack import trim_traceback

CLOSED_POLL_SECONDS = 1.0
"""How often a job's thread checks whether the loop has been closed. asyncio has no callback for that."""
_CLOSED = "the application's event loop is closed"

_current_call = contextvars.ContextVar[LoopCall]("politics_call")


class _GuestRun(LoopRun):
    """A run that adopts no task. The job may have left one on purpose, as to send notifications."""

    _has_cancelled_thread_call = False

    async def perform(self) -> None:
        await super().perform()
        self.tasks.warn(self.term.name)

    def note_end_of_thread_call(self, future: asyncio.Future[Any]) -> None:
        """Record whether a call in `threads` has lost its caller, as to a timeout."""
        if future.cancelled():
            self._has_cancelled_thread_call = True

    def close_threads(self) -> None:
        """Wait for the calls in `threads`, unless they can only belong to tasks that were left running on purpose."""
        has_ended_normally = self.has_returned and not self.was_cancelled and not self._has_cancelled_thread_call
        self.threads.shutdown(wait=not has_ended_normally)


class _RunInExecutor:
    """A loop's `run_in_executor` that keeps our jobs out of the default executor. Calls of others are unchanged.

    It is never removed, because blocks may overlap, and someone else may have wrapped it in turn.
    """

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop
        self._earlier_wrapper = vars(loop).get("run_in_executor")
        self._shared_threads = JobExecutor()
        """For queued tasks and sources, which do not wait for their threads."""

    def __call__(self, executor: Executor | None, func: Callable[..., object], *args: object) -> asyncio.Future[Any]:
        # Look in the class each time, because a monitoring agent may patch it later.
        run_in_executor = self._earlier_wrapper or functools.partial(type(self._loop).run_in_executor, self._loop)
        call = _current_call.get(None)
        if call is None or call.ended.is_set():
            return run_in_executor(executor, func, *args)
        if not isinstance(call, _GuestRun):
            return run_in_executor(self._shared_threads if executor is None else executor, func, *args)
        if executor is not None:
            return call.pool_calls.start(run_in_executor, executor, func, *args)
        future = run_in_executor(call.threads, func, *args)
        future.add_done_callback(call.note_end_of_thread_call)
        return future


class ApplicationLoop(JobLoop):
    """The loop that is running in the calling thread. Each call gets a copy of the caller's context."""

    _run_class = _GuestRun

    def __init__(self) -> None:
        self._loop = asyncio.get_running_loop()
        self._thread = threading.current_thread()
        self.probe = LoopProbe(self._loop, self._thread)
        self.is_inherited = fork_detector()
        """Returns whether this process is a fork, in which the loop does not run."""
        self._context = contextvars.copy_context()
        self._calls = dict[LoopCall, LifeCycle]()
        """Each call that a thread is waiting for -> its life cycle."""

    async def await_stop(self, stop: Callable[[], None]) -> None:
        """Call `stop` in a thread. A cancellation is raised only afterwards, or the jobs' clients would close too soon.

        The default executor will not do, because the application may keep all its threads busy.
        """
        executor = ThreadPoolExecutor(1, "politics-stop")
        stopped = asyncio.get_running_loop().run_in_executor(executor, self._stop_and_wait, stop)
        executor.shutdown(wait=False)
        deferred = DeferredCancellation()
        await deferred.wait(stopped)
        stopped.result()
        if deferred.error:
            raise deferred.error

    def _stop_and_wait(self, stop: Callable[[], None]) -> None:
        """Call `stop`, and wait for the clean-up of sources and queued tasks, which are cancelled only at its end."""
        stop()
        deadline = uptime() + CLOSE_TIMEOUT_SECONDS
        for call in self._calls.copy():
            if not isinstance(call, LoopRun):  # a run has had its `grace` for that
                call.ended.wait(deadline - uptime())

    def is_inside(self, life_cycle: LifeCycle) -> bool:
        if life_cycle.awaits_restart:  # no job needs the loop, so `start` may block it until this life cycle has ended
            return False
        if threading.current_thread() is not self._thread or has_ended(self._loop, self._thread):
            return False
        if life_cycle in self._calls.copy().values():  # even a loop that is only stopped cannot run during the wait
            return True
        return self._loop.is_running() and bool(life_cycle.async_names)

    def job_threads(self) -> list[threading.Thread]:
        return []

    def leave(self, life_cycle: LifeCycle) -> None:
        """Cancel a life cycle's calls. That affects only its sources, because the others were cancelled before."""
        for call, user in self._calls.copy().items():
            if user is life_cycle:
                call_soon(self._loop, call.cancel)

    def _complete(self, call: LoopCall) -> object:
        """Return a call's result.

        Raises:
            LoopEnded: the application has cancelled all tasks, ended the loop, or exited in a signal handler. The life
                cycle then stops.
        """
        life_cycle = current_life_cycle()
        self._calls[call] = life_cycle
        earlier_handlers = handlers_of([signal.SIGTERM, signal.SIGINT])  # one may replace itself before it exits
        try:
            self._run_to_end(call)
            return self._result_of(call, earlier_handlers)
        except LoopEnded as ended:
            call_soon(self._loop, call.cancel)  # in case another thread runs the loop again
            call.end()  # a closed loop has not done that
            life_cycle.ask_to_stop(str(ended))
            raise
        finally:
            del self._calls[call]

    def _result_of(self, call: LoopCall, earlier_handlers: list[Callable[..., object]]) -> object:
        """Return `call.result()`. Python calls a signal handler inside any running job, so pass its exit on."""
        try:
            return call.result()
        except (SystemExit, KeyboardInterrupt, BaseExceptionGroup) as error:  # anyio's task groups wrap even an exit
            for cause in causes_of(error):
                if self._is_exit_by_signal(cause, earlier_handlers):
                    call_soon(self._loop, _raise, cause)
                    raise LoopEnded("a signal has ended the application") from None
            if isinstance(error, BaseExceptionGroup):
                raise
            message = f"{error!r} in a job does not stop the application. Return from the job instead"
            raise RuntimeError(message) from trim_traceback(error)

    def _is_exit_by_signal(self, error: BaseException, earlier_handlers: list[Callable[..., object]]) -> bool:
        if self._thread is not threading.main_thread():  # only that thread runs signal handlers
            return False
        if isinstance(error, SystemExit):
            return is_raised_in(error, earlier_handlers) or is_from_signal_handler(error)
        return isinstance(error, KeyboardInterrupt)

    def _run_to_end(self, call: LoopCall) -> None:
        context = self._context.copy()
        for variable, value in contextvars.copy_context().items():  # the run's own, such as `current_job`
            context.run(variable.set, value)
        tasks = _CallTasks(call)
        try:
            self._loop.call_soon_threadsafe(tasks.start, context=context)
        except RuntimeError:
            raise LoopEnded(_CLOSED) from None
        self._wait_for_end(call)
        if tasks.were_all_cancelled:
            raise LoopEnded("the application has canceled all tasks")

    def _wait(self, event: threading.Event, seconds: float) -> bool:
        """Wait for the event as the base class does, but raise `LoopEnded` if the loop ends meanwhile."""
        deadline = uptime() + seconds
        while not event.wait(min(CLOSED_POLL_SECONDS, deadline - uptime())):
            if has_ended(self._loop, self._thread):
                raise LoopEnded(_CLOSED)
            if uptime() >= deadline:
                return False
        return True


def _raise(error: BaseException) -> None:
    raise error


class _CallTasks:
    """The task of one call, and a *sentinel* task beside it.

    A job may cancel its own task, which is an ordinary failure. But only code that cancels all tasks, as `asyncio.run`
    does at its end, can find the sentinel.
    """

    def __init__(self, call: LoopCall) -> None:
        self._call = call
        self._sentinel: asyncio.Task[None] | None = None
        """None during its first step, if the loop starts tasks eagerly."""
        self.were_all_cancelled = False

    def start(self) -> None:
        loop = asyncio.get_running_loop()
        takes_attributes = hasattr(loop, "__dict__")
        if takes_attributes and not isinstance(loop.run_in_executor, _RunInExecutor):
            vars(loop)["run_in_executor"] = _RunInExecutor(loop)
        _current_call.set(self._call)
        self._performed = loop.create_future()
        self._task = asyncio.create_task(self._perform(), name=f"politics-{self._call.label}")
        self._sentinel = asyncio.create_task(self._outlast(), name="politics-sentinel")
        self._sentinel.add_done_callback(self._after_sentinel)

    async def _perform(self) -> None:
        await self._call.perform()
        if not self._call.ended.is_set():  # otherwise the loop is closed, and this coroutine is being collected
            self._wake_sentinel()  # one turn of the loop earlier than the task's callback

    def _wake_sentinel(self, *_: object) -> None:
        if not self._performed.done():
            self._performed.set_result(None)

    async def _outlast(self) -> None:
        try:
            if not self._task.done():
                self._task.add_done_callback(self._wake_sentinel)  # in case the task is cancelled before it starts
                await self._performed
        except asyncio.CancelledError:
            self._call.was_cancelled = True  # the worker's stop must not interrupt the job's clean-up
            raise
        if self._sentinel and self._sentinel.remove_done_callback(self._after_sentinel):
            self._call.end()  # here, because the callback would cost another turn of the loop

    def _after_sentinel(self, sentinel: asyncio.Task[None]) -> None:
        self.were_all_cancelled = sentinel.cancelled()
        if self._task.done():
            self._call.end()
        else:
            self._task.add_done_callback(lambda _: self._call.end())
