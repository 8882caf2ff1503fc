"""Rejects a job, a hook or a setting that cannot work."""

import inspect
from collections.abc import Iterable, Sequence
from typing import Any

from election import BadPolicy
from election.runtime.callables import signature
from election.runtime.greenlets import in_event_loop
from election.values.durations import YEAR_SECONDS, to_seconds
from politics.runtime.run.resumable_job import check_resumable, reject_resumable
from politics.runtime.run.term_parameter import accepting_term, check_term_parameter, is_async

METHODS = ("perform", "eligible", "on_elected", "on_lost", "on_event")
"""The methods that a `TokenWorker` may override."""
_GENERATORS = (
    (inspect.isasyncgenfunction, "an async generator"),
    (inspect.isgeneratorfunction, "a generator"),
)


def check_job(
    worker: Any, base: Any, work: Any = None, methods: Sequence[str] = METHODS, *, can_resume: bool = False
) -> Any:
    """Check that a worker can start, and return its job: `work`, or else its `perform` method.

    Args:
        worker: an instance of the application's class.
        base: the library class. The job must accept the arguments of its `perform`, or all but the term.
        work: the function passed to `process` or `start`, if any.
        methods: the methods that may be overridden.
        can_resume: whether the job may be `resumable`.

    Raises:
        BadPolicy: the worker has no job, or its job or a hook cannot be called.
    """
    name = type(worker).__name__
    if work is None:
        label = "perform"
        job = worker.perform
    else:
        label = "the job"
        job = work
    hooks = [(method, getattr(worker, method)) for method in methods if method != "perform"]
    check_plain_callables(name, [*hooks, (label, job)], work=label, can_resume=can_resume)
    check_resumable(job)
    _self, *arguments = signature(base.perform).parameters
    call = f"perform({', '.join(arguments)})"
    if work is None and type(worker).perform is base.perform:
        takes_work = "work" in signature(base.process).parameters
        alternative = " or pass process(work)" if takes_work else ""
        raise BadPolicy(f"{name} has no job. Override {call}{alternative}")
    try:
        checked = accepting_term(job, *arguments)
    except TypeError as exc:  # otherwise every iteration would fail, perhaps first at 3 a.m.
        raise BadPolicy(f"{name} calls its job as {call}, which fails: {exc}") from exc
    check_term_parameter(worker.group, job, *arguments)
    return checked


def check_plain_callables(
    owner: str, functions: Iterable[tuple[str, Any]], work: str = "", *, can_resume: bool = False
) -> None:
    """Reject generator functions, async functions and resumable jobs, because a plain call does not run them.

    Args:
        owner: the object that has these functions, as named in the message.
        functions: (name, function) pairs.
        work: the name of the one function that is awaited, and so may be async.
        can_resume: whether that one may be resumable too.

    Raises:
        BadPolicy: a function would not run.
    """
    for name, function in functions:
        for target in (function, getattr(type(function), "__call__", None)):  # noqa: B004 (it may be a generator too)
            for matches, description in _GENERATORS:
                if matches(target):
                    raise BadPolicy(f"{name} of {owner} is {description}, so calling it runs nothing. Remove `yield`")
        if name != work and is_async(function):
            raise BadPolicy(f"{name} of {owner} is an async function, but is never awaited. Use `def`")
        if not (can_resume and name == work):
            reject_resumable(f"{name} of {owner}", function)


def reject_isolate_runs(worker: object, api: str) -> None:
    """Raise `BadPolicy` if the setting is on for a worker of the kind `api`, which does not support it."""
    if getattr(worker, "isolate_runs", False):
        raise BadPolicy(f"{api} does not support isolate_runs; only TokenWorker and Scheduler do. Remove it")


def check_duration(setting: str, value: Any) -> float:
    """Return a duration in seconds. Raises `BadPolicy` unless it is positive and at most a year."""
    seconds: float | None = to_seconds(value, setting, positive=True, maximum=YEAR_SECONDS)
    if seconds is None:
        raise BadPolicy(f"{setting} must be a duration, not None")
    return seconds


def check_flag(name: str, value: object) -> bool:
    """Return whether a boolean setting is on. Raises `BadPolicy` for "no" or `(False,)`, which are truthy."""
    if isinstance(value, tuple) or (isinstance(value, str) and value.lower() in ("0", "no", "off", "false")):
        raise BadPolicy(f"{name} must be True or False, not {value!r}")
    return bool(value)


def check_time_limit(seconds: object) -> float | None:
    """Return a `time_limit` in seconds, or None. Raises `BadPolicy` like `check_duration`."""
    return None if seconds is None else check_duration("time_limit", seconds)


def describe_unrun_result(result: object) -> str:
    """Return an error message if a job's result would have to be awaited or iterated, otherwise an empty string."""
    if inspect.iscoroutine(result) or inspect.isgenerator(result) or inspect.isasyncgen(result):
        if inspect.iscoroutine(result):
            result.close()  # avoids a "never awaited" warning at some unrelated moment
        return f"The job returned a {type(result).__name__}, which is never run. Do the work before returning"
    return ""


def check_not_in_event_loop(caller: str) -> None:
    """Raise `RuntimeError` if this thread is running an event loop, which the blocking `caller` would freeze."""
    if in_event_loop():
        raise RuntimeError(
            f"{caller} blocks until the worker stops, and would freeze this thread's event loop. "
            "Write `async with worker:` instead"
        )
