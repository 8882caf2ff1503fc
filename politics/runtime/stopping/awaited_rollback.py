"""Runs the copy of a rollback clause that awaits, although its coroutine cannot be suspended while a stop passes it.

asyncio's own loop is stepped in place, so the rollback precedes the coroutine's `finally`. Other loops, such as uvloop,
cannot be entered twice. There it runs once the loop has stopped, or once `asyncio.run` has canceled the other tasks.
"""

import contextvars
import traceback
from collections.abc import Callable
from types import FrameType
from typing import TYPE_CHECKING, Any, NamedTuple

from politics.runtime.run.stack import is_application_frame, package_of
from politics.runtime.stopping.clauses import RollbackClause

if TYPE_CHECKING:
    import asyncio

MAX_NESTED = 32
"""Another task can be stopped during a rollback. Each one deepens the stack, so a crowd waits for the loop's end."""

_LOOP_PACKAGES = ("asyncio", "uvloop")


class AwaitedRollback(NamedTuple):
    """The copy of a clause that awaits, and what it needs to run."""

    copy: Callable[[], Any]
    place: str
    loop: "asyncio.AbstractEventLoop"
    context: contextvars.Context

    def can_run_in_place(self, clause: RollbackClause, frame: FrameType) -> bool:
        """Return whether its loop can be stepped from this frame of a task."""
        import asyncio

        # The tasks below us cannot resume until we return, so we must not wait for a lock or a connection of theirs.
        below = sum(is_stepping(caller) for caller, _line in traceback.walk_stack(frame))
        limit = MAX_NESTED if clause.awaits_only_rollback else 1
        return isinstance(self.loop, asyncio.BaseEventLoop) and below < limit

    def run_in_place(self) -> None:
        """Step its running loop until it is done. As during an `await`, other tasks continue, and may cancel it."""
        import asyncio

        loop: Any = self.loop
        stopped: Any = asyncio.current_task()
        waiting = len(loop._ready)
        cancellations = stopped.cancelling()
        asyncio._leave_task(loop, stopped)
        try:
            rollback = asyncio.Task(self.copy(), loop=loop, context=self.context, eager_start=True)
            while not rollback.done():
                loop._run_once()
                while stopped.cancelling() > cancellations:
                    stopped.uncancel()  # or it would hit the coroutine's `finally` too
                    rollback.cancel()
            rollback.result()
        except (SystemExit, KeyboardInterrupt) as interruption:  # it is meant for the loop's caller
            loop.call_soon(_raise, interruption)
        finally:
            asyncio._enter_task(loop, stopped)
            for _ in range(waiting):  # the step that we have interrupted still expects this many callbacks
                loop.call_soon(lambda: None)

    def is_due(self, frame: FrameType) -> bool:
        """Return whether to `run_late` before this frame's line. Inside `asyncio.run`, the other tasks may yet end."""
        if self.loop.is_running():
            return False
        return package_of(frame) not in _LOOP_PACKAGES or not self._has_other_tasks()

    def run_late(self) -> None:
        """Run it on its loop, which has stopped."""
        # The stop may have returned the connection to a pool, and the rollback would then undo another task's work.
        if self._has_other_tasks():
            raise RuntimeError("another task may be using the connection. Roll back in `async with` or `finally`")
        self.loop.run_until_complete(self.loop.create_task(self.copy(), context=self.context))

    def _has_other_tasks(self) -> bool:
        """Return whether its loop has an unfinished task of the application."""
        import asyncio

        return any(is_application_frame(frame) for task in asyncio.all_tasks(self.loop) for frame in task.get_stack())


def is_stepping(frame: FrameType) -> bool:
    """Return whether a frame steps a loop, so that its callers belong to another task than the frames it has called."""
    return frame.f_code is AwaitedRollback.run_in_place.__code__


def _raise(error: BaseException) -> None:
    raise error
