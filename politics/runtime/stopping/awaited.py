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

    def can_run_in_place(self, frame: FrameType) -> bool:
        """Return whether its loop can be stepped from this frame of a task."""
        import asyncio

        nested = sum(
            caller.f_code is AwaitedRollback.run_in_place.__code__ for caller, _ in traceback.walk_stack(frame)
        )
        return isinstance(self.loop, asyncio.BaseEventLoop) and nested < MAX_NESTED

    def run_in_place(self) -> None:
        """Step its running loop until it is done. The other tasks continue, as they would during an `await`."""
        import asyncio

        loop: Any = self.loop
        stopped: Any = asyncio.current_task()
        waiting = len(loop._ready)
        asyncio._leave_task(loop, stopped)
        try:
            rollback = loop.create_task(self.copy(), context=self.context)
            while not rollback.done():
                loop._run_once()
            rollback.result()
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
