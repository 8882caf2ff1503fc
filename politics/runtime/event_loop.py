"""Async work, which is cancelled when leadership is lost.

- **All async work of a process shares one event loop**, in a thread of its own, from the first such work until the last
  run that has used it ends. So a client that a module keeps works in each slot, and in each worker. It lives between
  two slots, too: it answers pings, and notices that its server has gone.
- **What a slot or tick leaves running ends with it.** Its tasks are cancelled, and its calls in threads are waited for.
  Otherwise they would go on while another process leads. But tasks that an installed library has made go on, since a
  pool of connections needs them. It counts which code has made a task, and not what runs in it.
- **The loop itself cancels the work.** `term.lost` tells the loop of each reason to look, and a timer looks when the
  lease ends. So no thread waits for that, and nothing polls.
- The task is cancelled once. If it ignores that, it is like a call that does not return: the lease is held until
  `grace` is over, because it is worse if two processes do the work than if none does.
- Work that blocks the loop holds up all other async work, but no renewal: those have a thread of their own.
"""

import asyncio
import contextlib
import functools
import logging
import math
import sys
import threading
from collections.abc import Callable, Coroutine, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from contextvars import ContextVar
from pathlib import Path
from types import FrameType
from typing import Any, TypeVar

from election.clock import SystemClock
from election.runtime.greenlets import join_thread
from election.runtime.overrides import FakeMachine, current_fake_machine
from politics.runtime import django
from politics.runtime.protocols import TermT, WorkTerm
from politics.runtime.run import Run, current_run
from politics.runtime.stack import frame_of, package_of
from politics.runtime.time_limits import awaited_coroutines
from politics.runtime.user_code import async_user_code, exit_forked_children, main_thread_ended

log = logging.getLogger("politics")

T = TypeVar("T")

BLOCKED_LOOP_SECONDS = 10.0
"""Seconds after which work looks whether its loop stands still, and for which that may go on before it is logged."""
CLOSE_TIMEOUT_SECONDS = 5.0
"""Seconds for which the end of a run waits for its loop."""
WRONG_LOOP_HINT = (
    "Was a client made outside of the work, or before all workers were stopped and one was started again? "
    "Then it belongs to another event loop: make it anew in the work, when that first needs it."
)
"""What to do about work that fails because of its event loop."""
_TASK_WRAPPER_PACKAGES = {"asyncio", "concurrent"}
"""Modules that make tasks for their callers."""


def as_blocking(work: Callable[[TermT], Any], *, stays: bool = False) -> Callable[[TermT], object]:
    """Return a function that runs the async `work` to its end. Call it on a thread of a `Run`, whose loop it uses.

    As soon as `term.lost` is set, the task of the work is cancelled. It may clean up. Other tasks that the work leaves
    running are cancelled when it has ended.

    The function raises what the work raises, and `LeadershipLost` if the work ended because of this cancellation.

    Args:
        work: is called with a term.
        stays: the lease is held after the work has returned. So the tasks that it leaves running may go on until
            `term.lost` is set.
    """
    return functools.partial(_run, work, stays)


def _run(work: Callable[[TermT], Any], stays: bool, term: TermT) -> object:
    coroutine = work(term)
    begun = TaskScope(coroutine)
    whole = _cancel_when_lost([coroutine, begun.stay_with(coroutine)] if stays else [coroutine], term)
    awaited_coroutines[threading.get_ident()] = coroutine
    try:
        return event_loop_for(current_run()).wait(begun.end_with(whole), term.label)
    finally:
        del awaited_coroutines[threading.get_ident()]
        begun.threads.shutdown()


class TaskScope:
    """What one run of the work has begun in the loop, and may leave running.

    Args:
        work: the work. Code in the same package as this counts as the program's, even if the program is installed.
    """

    here: ContextVar["TaskScope"] = ContextVar("politics_begun")

    def __init__(self, work: Coroutine[Any, Any, object]) -> None:
        frame = getattr(work, "cr_frame", None)  # some coroutines are made in C
        self._package = package_of(frame) if frame else ""
        self._tasks = set[asyncio.Task[Any]]()
        self.threads = ThreadPoolExecutor(thread_name_prefix="asyncio")
        """The default executor of this work."""
        self.over = False
        """Whether the work has ended. What libraries have begun for it may go on."""

    def add(self, task: asyncio.Task[Any], frame: FrameType | None) -> None:
        """Take note of a task, if code of the program has made it. `frame` is where it was made."""
        while frame and package_of(frame) in _TASK_WRAPPER_PACKAGES:
            frame = frame.f_back
        if self.over or not frame or (_is_library_frame(frame) and package_of(frame) != self._package):
            return
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    async def stay_with(self, work: Coroutine[Any, Any, object]) -> None:
        """Await the work, and then the tasks that it has left running."""
        await work
        while self._tasks:
            await asyncio.wait(self._tasks)

    async def end_with(self, work: Coroutine[Any, Any, T]) -> T:
        """Await the work, and cancel the tasks that it has left running."""
        self.here.set(self)
        try:
            return await work
        finally:
            while left := tuple(self._tasks):  # what is cancelled may begin something else
                for task in left:
                    task.cancel()
                for outcome in await asyncio.gather(*left, return_exceptions=True):
                    if isinstance(outcome, Exception):
                        log.error(
                            "a task that the work has left running failed when it was cancelled", exc_info=outcome
                        )
            self.over = True


def _is_library_frame(frame: FrameType) -> bool:
    return package_of(frame) == "politics" or _is_installed(
        frame.f_code.co_filename, str(frame.f_globals.get("__name__"))
    )


@functools.cache
def _is_installed(file: str, module: str) -> bool:
    """Return whether a module is in a folder into which a package manager installs, whatever that is called."""
    depth = module.count(".") + file.endswith("__init__.py")
    return any(Path(*Path(file).parts[: -1 - depth]).glob("*.dist-info"))


def _make_task(loop: asyncio.AbstractEventLoop, work: Any, **options: Any) -> asyncio.Task[Any]:
    task = asyncio.Task(work, loop=loop, **options)
    if begun := TaskScope.here.get(None):
        begun.add(task, sys._getframe(1))
    return task


class _ScopedExecutor(ThreadPoolExecutor):
    """The default executor of a loop. Calls of a slot or tick get threads that end with it."""

    def submit(self, call: Callable[..., T], /, *args: Any, **options: Any) -> Future[T]:
        begun = TaskScope.here.get(None)
        if begun and not begun.over:
            return begun.threads.submit(call, *args, **options)
        return super().submit(call, *args, **options)


_loops_lock = threading.Lock()
_loops = list["SharedLoop"]()
"""The event loop of this process, if there is one."""


def event_loop_for(run: Run) -> "SharedLoop":
    """Return the event loop that a run uses, which is made when it is first asked for."""
    with _loops_lock:
        if not isinstance(run.loop, SharedLoop):
            test = current_fake_machine() if run.rehearsed else None
            if not test and _loops and not _loops[0].thread.is_alive():  # this is a forked child
                _loops.clear()
            # In a rehearsal each worker stands for a process of its own.
            run.loop = _loops[0] if _loops and not test else SharedLoop(test)
            if not test:
                _loops[:] = [run.loop]
            run.loop.users.add(run)
        return run.loop


class SharedLoop:
    """An event loop in a thread of its own, for the async work of many threads. So they may share clients and locks.

    Args:
        test: decides when it runs; None: nobody does.
    """

    def __init__(self, test: FakeMachine | None) -> None:
        self.users = set[Run]()
        """The runs that may still use it."""
        self._loop = test.event_loop() if test else asyncio.new_event_loop()
        self._over, self._tasks = False, dict[asyncio.Task[Any], Run]()
        make = test.thread if test else lambda work, name: threading.Thread(target=work, name=name, daemon=True)
        self.thread = make(self._run, "politics-loop")
        self._begun, self._failure = threading.Event(), ""
        self.thread.start()

    def _run(self) -> None:
        try:
            self._run_loop()
        except RuntimeError as exc:
            if self._begun.is_set():
                if not main_thread_ended(exc):  # Python 3.12 refuses the thread that would end the executor
                    raise
            else:  # greenlets share one thread, and another loop runs there
                self._failure = str(exc)
                self._begun.set()

    def _run_loop(self) -> None:
        with asyncio.Runner(loop_factory=lambda: self._loop) as runner:
            loop = runner.get_loop()
            asyncio.set_event_loop(loop)  # some libraries ask for it outside of a coroutine
            loop.set_task_factory(_make_task)
            loop.set_default_executor(_ScopedExecutor(thread_name_prefix="asyncio"))
            loop.call_soon(self._begun.set)
            while not self._over:
                # Work that raises one of these two ends the loop as well. `wait` passes it on, and other work goes on.
                with contextlib.suppress(SystemExit, KeyboardInterrupt):
                    loop.run_forever()

    def leave(self, run: Run) -> None:
        """Cancel the work of a run. After the last run, cancel all, close async generators, and end the loop."""
        with _loops_lock:
            self.users.discard(run)
            self._over = not self.users
            if self._over and self in _loops:
                _loops.clear()
        with contextlib.suppress(RuntimeError):  # it was closed before
            self._loop.call_soon_threadsafe(self._cancel, run)

    def _cancel(self, run: Run) -> None:
        for task, user in self._tasks.items():
            if user is run:
                task.cancel()
        if self._over:
            self._loop.stop()

    def join(self) -> None:
        """Wait for the end of the loop after the last run, but not for ever: a task may ignore that it is cancelled."""
        if self._over:
            join_thread(self.thread, CLOSE_TIMEOUT_SECONDS)
            if self.thread.is_alive():
                log.warning("a task in the event loop ignores that it is cancelled, and goes on until the process ends")

    def wait(self, work: Coroutine[Any, Any, T], label: str) -> T:
        """Run a coroutine, which logs call `label`, in the loop, and return what it returns.

        Raises:
            RuntimeError: the loop cannot run.
        """
        SystemClock().wait(self._begun, math.inf)
        if self._failure:
            work.close()
            hint = "under gevent and eventlet, write `def` and not `async def`, or use announce=False"
            raise RuntimeError(f"{self._failure}: {hint}")
        future = asyncio.run_coroutine_threadsafe(self._do(work, label, current_run()), self._loop)
        ended, moves, clock = threading.Event(), threading.Event(), SystemClock()
        future.add_done_callback(lambda _: ended.set())
        if not clock.wait(ended, BLOCKED_LOOP_SECONDS):
            with contextlib.suppress(RuntimeError):  # it was closed just now
                self._loop.call_soon_threadsafe(moves.set)
            if not clock.wait(moves, BLOCKED_LOOP_SECONDS):
                log.warning("%s waits, since async work blocks the event loop%s", label, self._place())
            clock.wait(ended, math.inf)
        try:
            return future.result()
        except RuntimeError as exc:
            if "loop" in str(exc):  # so say asyncio, its locks, and clients
                exc.add_note(WRONG_LOOP_HINT)
            raise

    async def _do(self, work: Coroutine[Any, Any, T], label: str, run: Run) -> T:
        task = asyncio.current_task()
        assert task is not None
        self._tasks[task] = run
        try:
            async with async_user_code():
                return await _in_parent(work, label)
        finally:
            del self._tasks[task]

    def _place(self) -> str:
        """Return which line blocks the loop, and what to do about it, for the log."""
        frame = frame_of(self.thread.ident)
        while frame and (_is_library_frame(frame) or package_of(frame) in sys.stdlib_module_names):
            frame = frame.f_back
        where = f" in {frame.f_code.co_filename}, line {frame.f_lineno}" if frame else ""
        return f"{where}: call what takes long with `await asyncio.to_thread(...)`"


async def _in_parent(work: Coroutine[Any, Any, T], label: str) -> T:
    """Await the work. If it has forked and returns in the child process, too, that ends here."""
    with exit_forked_children("async work", label):
        return await work


close_stale_django_connections_async = django.schedule_cleanup


async def _cancel_when_lost(works: Sequence[Coroutine[Any, Any, object]], term: WorkTerm) -> object:
    """Await the last of these, which awaits the one before."""
    loop, task = asyncio.get_running_loop(), asyncio.ensure_future(_in_parent(works[-1], term.label))
    timer = loop.call_soon(lambda: None)

    def look() -> None:
        nonlocal timer
        timer.cancel()
        if term.lost.is_set():
            unsubscribe()
            task.cancel()
        else:
            timer = loop.call_later(term.remaining(), look)

    def look_soon() -> None:
        with contextlib.suppress(RuntimeError):  # the loop was closed just now
            loop.call_soon_threadsafe(look)

    unsubscribe = term.lost.subscribe(look_soon)
    look()
    try:
        return await task
    except asyncio.CancelledError:
        if task.done() and not task.cancelled():
            raise  # the work has called sys.exit, which ends the loop, and with it this wait
        term.check()
        raise RuntimeError("the work was cancelled, and not because leadership was lost") from None
    finally:
        unsubscribe()
        timer.cancel()
        for each in works:  # if they have not begun, Python would complain that nobody has awaited them
            each.close()
