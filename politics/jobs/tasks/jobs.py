"""`Jobs`: the tasks of a program. You call their functions and methods later, and a worker does it."""

from __future__ import annotations

import dataclasses
import functools
import importlib
import sys
import threading
from collections.abc import Callable, Mapping
from types import MappingProxyType, ModuleType
from typing import Any, Generic, ParamSpec, Protocol, TypeVar, overload

from election.durations import Duration, total_seconds
from politics.jobs.admin import sizes
from politics.jobs.database import Database
from politics.jobs.errors import BadJob
from politics.jobs.queue import Queue
from politics.jobs.status import OnDead
from politics.jobs.tasks.calls import Known, TaskOptions, refuse_unknown
from politics.jobs.tasks.receipts import Receipt, ResultStore
from politics.jobs.tasks.scheduled import put_once
from politics.jobs.transitions import When
from politics.jobs.user_connection import Lent
from politics.worker.term import Term

P = ParamSpec("P")
R = TypeVar("R")
T = TypeVar("T")


@dataclasses.dataclass(frozen=True, slots=True)
class TaskCall:
    """The call that a job describes. `work()` makes it; if the task is async, this returns a coroutine."""

    name: str
    options: TaskOptions
    work: Callable[[], Any]


class Task(Generic[P, R]):
    """A function that you can call as usual, or `later`: then a worker calls it."""

    def __init__(self, jobs: Jobs, function: Callable[P, R], name: str) -> None:
        functools.update_wrapper(self, function)
        self.jobs, self.name, self._function = jobs, name, function

    def __call__(self, *args: P.args, **kwargs: P.kwargs) -> R:
        return self._function(*args, **kwargs)

    def __reduce__(self) -> str:
        """Pickle the name alone, as for a function."""
        return self._function.__qualname__

    def later(
        self,
        /,
        *args: Any,
        priority: int = 0,
        run_at: When = None,
        key: str | None = None,
        once: Term | None = None,
        on: Lent | None = None,
        **kwargs: Any,
    ) -> Receipt:
        """Have a worker call the function with these arguments; see `Jobs.later`."""
        return self.jobs.later(self, *args, priority=priority, run_at=run_at, key=key, once=once, on=on, **kwargs)

    def __repr__(self) -> str:
        return f"<task {self.name!r}>"


class Decorator(Protocol):
    """The decorator that `Jobs.task` returns if you call it with options."""

    @overload
    def __call__(self, work: type[T]) -> type[T]: ...  # type: ignore[overload-overlap]  # a class is callable, too
    @overload
    def __call__(self, work: Callable[P, R]) -> Task[P, R]: ...


class Jobs:
    """The tasks of a program, and the queues in which their calls wait for a worker.

        jobs = Jobs("sqlite:////var/lib/app/jobs.db")

        @jobs.task(retries=3)
        def encode(video: int) -> str: ...

        encode.later(7)

    `politics work app.jobs:jobs` starts a worker. Constructing does no I/O.

    Args:
        url: the database, as for `Queue`.
        results: where to keep what tasks return: `memcached://host:port`; None: in the database.
        lease: seconds after which the job of a dead worker is given to another one.
        on_dead: called with a `DeadLetter` when a call has failed for good, in the worker that finds out.

    Raises:
        BadStoreURL: the URL names no database for jobs, or its library is missing.
    """

    def __init__(
        self, url: str, *, results: str | None = None, lease: Duration = 30.0, on_dead: OnDead | None = None
    ) -> None:
        self.database, self.lease, self.on_dead = Database(url), total_seconds(lease), on_dead
        self.results = ResultStore(results) if results else None
        self._known: dict[str, Known] = {}
        self._queues: dict[str, Queue] = {}
        self._lock = threading.Lock()

    @overload
    def task(self, work: type[T], /) -> type[T]: ...  # type: ignore[overload-overlap]
    @overload
    def task(self, work: Callable[P, R], /) -> Task[P, R]: ...
    @overload
    def task(
        self,
        /,
        *,
        name: str | None = None,
        queue: str = "default",
        retries: int = 10,
        backoff: Duration = 5.0,
        timeout: Duration | None = None,
        keep: Duration = 3600.0,
        find: Callable[[Any], Any] | None = None,
    ) -> Decorator: ...
    def task(
        self,
        work: Any = None,
        /,
        *,
        name: str | None = None,
        find: Callable[[Any], Any] | None = None,
        queue: str = "default",
        retries: int = 10,
        backoff: Duration = 5.0,
        timeout: Duration | None = None,
        keep: Duration = 3600.0,
    ) -> Any:
        """Make a function a task, or a class, so that you can call the methods of its objects later.

        Use it as a decorator, with options or without. The function may be async. For an object of a dataclass, the job
        has its fields, and the worker makes the object anew. For other classes the job has only the object's `id`, and
        `find` returns the object.

        Args:
            work: the function or the class.
            name: the name of the task in its jobs, which the worker must know; None: that of the function or class.
            find: for a class: takes an `id`, and returns the object, or None if it is gone.
            queue: the queue in which the calls wait.
            retries: how often a call that has raised an error is tried again, before it becomes a dead letter.
            backoff: seconds before the first of these tries, at most; each next one waits twice as long.
            timeout: seconds after which a call is ended and counts as failed; None: never.
            keep: seconds for which the result is kept; 0: it is dropped at once.

        Raises:
            BadJob: `work` cannot be called later, or there is another task of this name; the message says why.
        """
        options = TaskOptions(queue, retries, total_seconds(backoff), total_seconds(timeout), total_seconds(keep))
        if work is None:
            return lambda work: self._add(work, name, options, find)
        return self._add(work, name, options, find)

    def _add(self, work: Any, name: str | None, options: TaskOptions, find: Callable[[Any], Any] | None) -> Any:
        known = Known(name or str(getattr(work, "__name__", "")), work, options, find)
        if known.name in self._known:
            raise BadJob(f"there is a task {known.name!r} already: give one of the two another name=")
        # A `Queue` raises BadJob for options that cannot work.
        Queue(self.database, options.queue, retries=options.retries, backoff=options.backoff, keep=options.keep)
        self._known[known.name] = known
        return work if isinstance(work, type) else Task(self, work, known.name)

    @property
    def tasks(self) -> Mapping[str, Known]:
        """All tasks, by their names."""
        return MappingProxyType(self._known)

    def queue(self, name: str) -> Queue:
        """Return one of the queues.

        Raises:
            BadJob: the name cannot be that of a queue.
        """
        with self._lock:
            if name not in self._queues:
                self._queues[name] = Queue(self.database, name, self.lease, on_dead=self.on_dead)
            return self._queues[name]

    def later(
        self,
        work: Callable[..., Any],
        /,
        *args: Any,
        priority: int = 0,
        run_at: When = None,
        key: str | None = None,
        once: Term | None = None,
        on: Lent | None = None,
        **kwargs: Any,
    ) -> Receipt:
        """Have a worker call a task, or a method of an object whose class is a task. Return when the job is on disk.

            jobs.later(video.encode, "720p", priority=5)

        Args:
            work: the task or the method.
            args, kwargs: the arguments: what `Queue.put` takes, and dataclasses and enums that are the type of a
                parameter.
            priority, run_at, key, on: as for `Queue.put`.
            once: the term of a tick of a `Scheduler`. The same call is put once for this tick, even if several
                processes run the tick.

        Returns:
            A receipt, from which you can get the result.

        Raises:
            BadJob: the call cannot be put; the message says why.
            StaleFence: calls for a later tick than that of `once` have been put: another process has taken over.
            StoreUnavailable: the database did not answer; the call may have been put.
        """
        known = self._find(work)
        data = known.describe(work, args, kwargs)
        queue, retries = self.queue(known.options.queue), known.options.retries
        put = functools.partial(queue.put, data, priority=priority, run_at=run_at, key=key, retries=retries)
        if once is None:
            return self.receipt(put(on=on))
        if on is not None:
            raise BadJob("once= has a transaction of its own: leave out on=")
        return self.receipt(put_once(self.database, once, [queue.name, data], lambda on: put(on=on)))

    def enqueue(self, work: Any, **options: Any) -> Receipt:
        """Have a worker call the method `perform` of an object. The options are those of `later`."""
        if not callable(getattr(work, "perform", None)):
            raise BadJob(f"{work!r} has no method perform()")
        return self.later(work.perform, **options)

    def receipt(self, number: int) -> Receipt:
        """Return the receipt of the job with this id. Another process may have put it."""
        return Receipt(self.database, number, self.results)

    def find(self, key: str, queue: str = "default") -> Receipt | None:
        """Return the receipt of the newest call with this key in a queue; None if there is none any more."""
        number = self.queue(queue).find(key)
        return None if number is None else self.receipt(number)

    def sizes(self) -> dict[str, int]:
        """Return for each queue that has jobs how many of them wait, including those whose time has not come."""
        return sizes(self.database)

    def _find(self, work: Any) -> Known:
        """Return the task that was made of this function, or of the class that has this method."""
        if isinstance(work, Task) and work.jobs is self:
            return self._known[work.name]
        owner = type(getattr(work, "__self__", None))
        for known in self._known.values():
            if known.work is owner:
                return known
        what = getattr(work, "__qualname__", repr(work))
        raise BadJob(f"{what} is no task: write @jobs.task above the function, or above the class of a method")

    def call(self, data: Any) -> TaskCall:
        """Return the call that the data of a job describe. It never calls anything but tasks of ours.

        Raises:
            BadJob: there is no such task, or it cannot be called so.
        """
        known = self.task_of(data)
        return TaskCall(known.name, known.options, known.call(data))

    def task_of(self, data: Any) -> Known:
        """Return the task that the data of a job name; raise BadJob if there is no such task."""
        name = data.get("task") if isinstance(data, dict) else None
        if not isinstance(name, str):
            raise BadJob("this job was not put by a task: claim it by a Queue of your own")
        return self._known.get(name) or refuse_unknown(name, self._known)

    def __reduce__(self) -> tuple[Callable[[str, str], Any], tuple[str, str]]:
        """Pickle the name alone, as for a function: another process imports the module, and so has all tasks."""
        for module in tuple(sys.modules.values()):
            for name, value in tuple(vars(module).items()) if isinstance(module, ModuleType) else ():
                if value is self:
                    return _imported, (module.__name__, name)
        raise TypeError("only Jobs that are a global name of a module can be pickled, as in jobs = Jobs(url)")

    def close(self) -> None:
        """Close the connections, and end the threads."""
        if self.results:
            self.results.close()
        for queue in self._queues.values():
            queue.close()
        self.database.close()


def _imported(module: str, name: str) -> Any:
    return getattr(importlib.import_module(module), name)
