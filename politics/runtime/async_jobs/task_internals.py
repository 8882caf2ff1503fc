"""What asyncio knows about a task, but does not tell.

Only this module reads asyncio's private attributes. `test_task_internals.py` checks each function.
If an attribute is missing, a function finds nothing, so no task is canceled by mistake.
"""

import asyncio
import itertools
import traceback
from collections.abc import Callable, Iterator
from contextvars import Context
from types import FrameType
from typing import Any

from politics.runtime.run.stack import MONITORING_PACKAGES, package_of

Task = asyncio.Task[Any]

_ONLY_WAITING = {"sleep", "Event.wait", "Queue.get"}
_WAKING_CALLBACKS = {"task_wakeup", "_on_completion", "_handle_completion", "_inner_done_callback", "_release_waiter"}
"""The callbacks of an awaiting task, and of `wait`, `as_completed`, `shield` and `wait_for`."""


def context_of(task: Task) -> Context:
    """Return the context that a task runs in."""
    return task.get_context()


def is_abandoned_branch(future: asyncio.Future[Any]) -> bool:
    """Return whether a `gather` of this future has failed or been canceled, or is itself such a branch."""
    gathers = [gather for callback in _callbacks_of(future) if (gather := _gather_of(callback))]
    return any(map(_is_given_up, gathers))


def count_waiters(task: Task) -> int:
    """Return how many tasks still wait for this one: directly, or through a function such as `gather`."""
    count = 0
    for callback in _callbacks_of(task):
        if gather := _gather_of(callback):
            count += not _is_given_up(gather)
        else:
            count += getattr(callback, "__name__", "") in _WAKING_CALLBACKS
    return count


def awaited_tasks(future: object) -> Iterator[Task]:
    """Yield the tasks to which canceling this task or `gather` would spread, at any depth."""
    for awaited in getattr(future, "_children", None) or [getattr(future, "_fut_waiter", None)]:
        if awaited is not None and not awaited.done():
            if hasattr(awaited, "get_coro"):
                yield awaited
            yield from awaited_tasks(awaited)


def _callbacks_of(future: asyncio.Future[Any]) -> list[Any]:
    return [callback for callback, _context in getattr(future, "_callbacks", None) or ()]


def _gather_of(callback: Any) -> asyncio.Future[Any] | None:
    """Return the future of the `gather` that has added this callback, if one has."""
    if getattr(callback, "__qualname__", "") != "gather.<locals>._done_callback":
        return None
    cell = dict(zip(callback.__code__.co_freevars, callback.__closure__, strict=True)).get("outer")
    return cell.cell_contents if cell else None


def _is_given_up(gather: asyncio.Future[Any]) -> bool:
    return gather.done() or getattr(gather, "_cancel_requested", False) or is_abandoned_branch(gather)


# Frames. Each list starts with the outermost one, and leaves out our frames and monitoring agents' frames.


def package_of_coroutine(coroutine: object) -> str:
    """Return the top-level package that defines a coroutine, or "" if it is implemented in C."""
    frame = getattr(coroutine, "cr_frame", None)
    return package_of(frame) if frame else ""


def frames_of_task(task: Task) -> list[FrameType]:
    """Return the frames of a suspended task."""
    frames = []
    coroutine: object = task.get_coro()
    while frame := getattr(coroutine, "cr_frame", None):
        frames.append(frame)
        coroutine = getattr(coroutine, "cr_await", None)
    return _without_wrappers(frames)


def frames_of_error(error: BaseException) -> list[FrameType]:
    """Return the frames that an error has passed through."""
    return _without_wrappers([frame for frame, _line in traceback.walk_tb(error.__traceback__)])


def _without_wrappers(frames: list[FrameType]) -> list[FrameType]:
    return [frame for frame in frames if package_of(frame) not in ("politics", *MONITORING_PACKAGES)]


def tasks_of_wait(frames: list[FrameType], is_wanted: Callable[[FrameType], bool]) -> list[Task]:
    """Return the tasks that were passed to an `asyncio.wait` in these frames, if its caller `is_wanted`."""
    for caller, frame in itertools.pairwise(frames):
        if _asyncio_function(frame) == "wait" and is_wanted(caller):
            return [future for future in frame.f_locals.get("fs", ()) if hasattr(future, "get_coro")]
    return []


def describe_work(task: Task) -> tuple[str, FrameType | None]:
    """Return the name and frame of the function that does a task's work, such as `wait_for`'s argument."""
    for frame in frames_of_task(task):
        if _asyncio_function(frame) in ("", "to_thread"):
            return frame.f_code.co_qualname, frame
    return task.get_name(), None


def only_waits(task: Task) -> bool:
    """Return whether a task has no work to lose, like the `Event.wait()` that has lost a race in `asyncio.wait`."""
    frames = frames_of_task(task)
    return bool(frames) and _asyncio_function(frames[0]) in _ONLY_WAITING


def _asyncio_function(frame: FrameType) -> str:
    return frame.f_code.co_qualname if package_of(frame) == "asyncio" else ""
