"""The form of a call in a job: the name of a task, and its arguments as plain data.

A pickle would break when a class changes, and could run anything that somebody writes into the database. Here a worker
looks the name up among its own tasks, and imports nothing because of it. So somebody who can write into the database
can at most call a task, or a public method of a class that is a task, with plain data and what `objects` makes of them.

Workers can read the data of all versions: a missing key has its default, and an unknown one is ignored. If earlier
workers must not ignore something, write another key in the place of `task`. Then they make the job a dead letter, and
a newer worker does it when somebody retries it.
"""

from __future__ import annotations

import dataclasses
import functools
import inspect
from collections.abc import Callable, Mapping
from typing import Any, NoReturn

from politics.jobs.errors import BadJob, ObjectGone
from politics.jobs.tasks.typed_arguments import apart, classes_of, extra_state, restored, together
from politics.jobs.typed_json import dumps
from politics.runtime.validation import check_plain_callables, signature

OURS = {"priority", "run_at", "key", "once", "on"}
"""The options of `later`, which are not passed to the task. So no task can have a parameter of these names."""

EMPTY: dict[str, Any] = {"args": [], "kwargs": {}, "object": None, "state": {}}
"""What a call has in the place of each key that is missing."""


@dataclasses.dataclass(frozen=True, slots=True)
class TaskOptions:
    """The options of a task; see `Jobs.task`."""

    queue: str
    retries: int
    backoff: float
    timeout: float | None
    keep: float


@dataclasses.dataclass(frozen=True, slots=True)
class Known:
    """A task that is known here: its name, and the function, or the class whose methods can be called later.

    Raises:
        BadJob: `work` cannot be called later; the message says why.
    """

    name: str
    work: Callable[..., Any]
    options: TaskOptions
    find: Callable[[Any], Any] | None

    def __post_init__(self) -> None:
        name, work, timeout = self.name, self.work, self.options.timeout
        if not name or name == "<lambda>":
            raise BadJob(f"the task {work!r} has no name: pass name=")
        if timeout is not None and not timeout > 0:
            raise BadJob(f"timeout={timeout!r} must be more than 0")
        if isinstance(work, type):
            if not (self.find or dataclasses.is_dataclass(work)):
                raise BadJob(f"no {name} can travel: make the class a dataclass, or pass find=, a function of an id")
            return
        check_plain_callables("Jobs", [(name, work)], work=name)
        if inspect.isfunction(work) and next(iter(_signature(work).parameters), "") == "self":
            raise BadJob(f"{work.__qualname__} is a method: write @jobs.task above its class")

    def describe(self, work: Any, args: tuple[Any, ...], kwargs: Mapping[str, Any]) -> dict[str, Any]:
        """Return the data of a call of this function, or of this method of an object.

        Raises:
            BadJob: the arguments do not fit, or the object has no id.
        """
        data: dict[str, Any] = {"task": self.name}
        if isinstance(self.work, type):
            owner, method = work.__self__, self._method(work.__name__)
            _refuse_wrong_arguments(f"{self.name}.{work.__name__}", method, (owner, *args), kwargs)
            data |= {"method": work.__name__, "object": self._about(owner)}
        else:
            _refuse_wrong_arguments(self.name, self.work, args, kwargs)
        data |= {name: value for name, value in (("args", args), ("kwargs", kwargs)) if value}
        try:
            classes = self._classes(data.get("method"))
            if "method" in data and not self.find and (state := extra_state(work.__self__, classes)):
                data["state"] = state
            return {name: value if name == "state" else apart(value, classes) for name, value in data.items()}
        except RecursionError as error:
            raise BadJob(f"the arguments of {self.name} are nested too deep") from error

    def _classes(self, method: str | None) -> Mapping[str, type]:
        """Return the classes whose instances may be arguments."""
        return classes_of(self.work, self._method(method)) if isinstance(self.work, type) else classes_of(self.work)

    def _about(self, owner: Any) -> Any:
        if not self.find:
            return {each.name: getattr(owner, each.name) for each in dataclasses.fields(owner) if each.init}
        if (number := getattr(owner, "id", None)) is None:
            raise BadJob(f"this {self.name} has no id, by which a worker could find it: save it before")
        return number

    def call(self, data: Mapping[str, Any]) -> Callable[[], Any]:
        """Return the call that these data describe. With `find`, this may do I/O.

        Raises:
            BadJob: the arguments do not fit, or there is no such method.
            ObjectGone: the object is not there.
        """
        classes, work = self._classes(data.get("method")), self.work
        args, kwargs, about, state = (together(data.get(name, empty), classes) for name, empty in EMPTY.items())
        if not isinstance(args, list) or not isinstance(kwargs, dict):
            raise BadJob(f"{self.name} cannot be called with args={args!r} and kwargs={kwargs!r}")
        if isinstance(work, type):
            work = self._method(data.get("method"))
            args = [self._object(about, state, classes), *args]
        _refuse_wrong_arguments(self.name, work, args, kwargs)
        return functools.partial(work, *args, **kwargs)

    def _method(self, name: object) -> Callable[..., Any]:
        found = getattr(self.work, name, None) if isinstance(name, str) and name[:1] != "_" else None
        if not inspect.isfunction(found):
            raise BadJob(f"{self.name} has no public method {name!r} that could be called later")
        return found

    def _object(self, about: Any, state: Any, classes: Mapping[str, type]) -> Any:
        if self.find:
            if (found := self.find(about)) is None:
                raise ObjectGone(f"there is no {self.name} {about!r} any more")
            return found
        if not isinstance(about, dict) or not isinstance(state, dict):
            raise BadJob(f"no {self.name} can be made of {about!r}")
        _refuse_wrong_arguments(self.name, self.work, (), about)
        assert isinstance(self.work, type)
        return restored(self.work, about, state, classes)


def same_task(data: Any) -> str:
    """Return what all calls of the same task have in their text, near its beginning; "" if it is no call."""
    return f'"task":{dumps(data["task"])}' if isinstance(data, dict) and "task" in data else ""


def refuse_unknown(name: str, known: Mapping[str, Known]) -> NoReturn:
    """Raise `BadJob` for a name that no task here has, and say what to do."""
    there = ", ".join(sorted(known)) or "none"
    raise BadJob(
        f"no task {name!r} is known to this worker, only: {there}. Import the module that defines it where "
        f"`politics work` finds your Jobs, or upgrade the worker. Retry the job if it is a dead letter."
    )


def _refuse_wrong_arguments(name: str, work: Callable[..., Any], args: Any, kwargs: Mapping[str, Any]) -> None:
    try:
        _signature(work).bind(*args, **kwargs)
    except TypeError as error:
        raise BadJob(f"{name} cannot be called so: {error}") from error


@functools.lru_cache(maxsize=1000)
def _signature(work: Callable[..., Any]) -> inspect.Signature:
    """Return the signature of a task; raise `BadJob` if it has a parameter with the name of an option of `later`."""
    found = signature(work)
    if (taken := OURS & found.parameters.keys()) and not isinstance(work, type):
        raise BadJob(f"{work!r} has the parameter {min(taken)!r}, which is an option of later(): rename it")
    return found
