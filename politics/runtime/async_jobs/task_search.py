"""Finds the tasks that a coroutine has started, directly or not, without changing the event loop.

The coroutine puts a *mark* in its context, and its tasks inherit that. Finding them takes a pass over all tasks of the
loop, which may be many. Three things keep that cheap:

- Only contexts hold a mark. Once it has been freed, no task has it, and there is no pass.
- The searches that are waiting share one pass, so stopping a thousand jobs takes a few passes.
- The more tasks a loop has, the longer the pause between two passes.
"""

import asyncio
import weakref
from contextvars import Context, ContextVar

from politics.runtime.async_jobs.task_internals import Task, context_of

PAUSE_SECONDS_PER_1000_TASKS = 0.004
"""Several times as long as a pass takes, so that passes get only a small share of the loop's time."""


class _Mark:
    """What the tasks of one coroutine inherit. Create it in the task that runs that coroutine."""

    def __init__(self) -> None:
        task = asyncio.current_task()
        assert task is not None
        self.creator = weakref.ref(task)
        self.outer = _started_by.get()
        """The mark that this one replaces in the creator's context, for as long as it does."""


_started_by = ContextVar["_Mark | None"]("politics_task_started_by", default=None)


class MarkedTasks:
    """The tasks that the current task starts from now until `stop_marking`, and their descendants."""

    def __init__(self) -> None:
        mark = _Mark()
        self.mark = weakref.ref(mark)
        _started_by.set(mark)

    def stop_marking(self) -> None:
        """Take the mark out of the current context. An async generator may be closed in one that never had it."""
        mark = self.mark()
        if mark and _started_by.get() is mark:
            _started_by.set(mark.outer)
            mark.outer = None

    @property
    def may_exist(self) -> bool:
        """Whether anything has the mark. That may be only a timer or a connection's callback."""
        return self.mark() is not None

    def __contains__(self, task: Task) -> bool:
        return self.may_exist and _mark_of(task) is self.mark()

    def find(self) -> asyncio.Future[set[Task]]:
        """Return a future for the unfinished tasks."""
        loop = asyncio.get_running_loop()
        if loop not in _searches:
            _searches[loop] = _Searches()
        return _searches[loop].add(self)


def _mark_of(task: Task) -> _Mark | None:
    """Return the mark that a task has inherited. Inside a `lead` block, its context has one of its own instead."""
    context = context_of(task)
    mark = None if context is None else context.get(_started_by)
    while mark and mark.creator() is task:
        mark = mark.outer
    return mark


class _Searches:
    """The searches that are waiting for the next pass in one loop."""

    def __init__(self) -> None:
        self._waiting = list[tuple[MarkedTasks, asyncio.Future[set[Task]]]]()
        self._pause_ends_at = 0.0

    def add(self, wanted: MarkedTasks) -> asyncio.Future[set[Task]]:
        loop = asyncio.get_running_loop()
        if not self._waiting:
            pause = max(0.0, self._pause_ends_at - loop.time())
            loop.call_later(pause, self._search, context=Context())  # a copy of the caller's could keep a mark alive
        result = loop.create_future()
        self._waiting.append((wanted, result))
        return result

    def _search(self) -> None:
        waiting = self._waiting
        self._waiting = []
        found = {wanted.mark(): set[Task]() for wanted, _ in waiting if wanted.may_exist}
        if found:
            tasks = asyncio.all_tasks()
            for task in tasks:
                mark = _mark_of(task)
                if mark and mark in found:
                    found[mark].add(task)
            pause = len(tasks) // 1000 * PAUSE_SECONDS_PER_1000_TASKS
            self._pause_ends_at = asyncio.get_running_loop().time() + pause
        for wanted, result in waiting:
            if not result.cancelled():
                result.set_result(found.get(wanted.mark(), set()))


_searches = weakref.WeakKeyDictionary[asyncio.AbstractEventLoop, _Searches]()
