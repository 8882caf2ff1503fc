"""Start-up checks for mistakes in a worker class that would otherwise lose its job silently."""

import difflib
import functools
import inspect
from collections.abc import Callable, Container, Iterable, Sequence
from operator import attrgetter
from typing import Any, TypeVar
from weakref import WeakValueDictionary

from election import BadPolicy
from election.durations import YEAR_SECONDS, to_seconds
from election.runtime.callables import signature
from election.runtime.greenlets import in_event_loop
from politics._compat.subclasses import is_application_attribute, is_time_limit, may_be_application_name
from politics.runtime.loggers import guarded_logger
from politics.runtime.mistakes.familiar_names import warn_of_familiar_attributes
from politics.runtime.mistakes.ignored_settings import log_warning, warn_ignored, warn_of_shadowed_settings
from politics.runtime.stack import package_of
from politics.runtime.term_parameter import check_call, keeps_default, report_term_parameter

log = guarded_logger("politics")

METHODS = ("perform", "eligible", "on_elected", "on_lost", "on_event")

_CALLER_PACKAGES = {"politics", "asyncio", "concurrent", "importlib", "_frozen_importlib", "_frozen_importlib_external"}
"""Packages whose frames are trimmed from the top of an application's traceback."""
E = TypeVar("E", bound=BaseException)
T = TypeVar("T")

_GENERATORS = (
    (inspect.isasyncgenfunction, "an async generator"),
    (inspect.isgeneratorfunction, "a generator"),
)


def check_misspellings(
    worker: object, base: type, methods: Sequence[str] = METHODS, *, is_cron: Callable[[object], bool] | None = None
) -> None:
    """Reject a class attribute that is spelled almost like a setting or method, and would be ignored.

    Names that start with `_` are accepted. A near miss is also accepted if the same class or a subclass sets the
    correct name, but not if only a parent class does: the attribute may be a misspelled override. An attribute that
    may belong to the application only causes a warning.

    Args:
        worker: an instance of the application's class.
        base: the library class, which has all the methods and annotates all the settings.
        methods: the methods that may be overridden.
        is_cron: as for `warn_of_familiar_attributes`.

    Raises:
        BadPolicy: an attribute is misspelled.
    """
    cls = type(worker)
    annotated = [name for owner in base.__mro__ for name in inspect.get_annotations(owner)]
    settings = [name for name in annotated if not name.startswith("_")]
    warn_of_shadowed_settings(cls, base, settings)
    warn_of_familiar_attributes(worker, base, settings, is_cron)
    defined: set[str] = set()
    application_classes = cls.__mro__[: cls.__mro__.index(base)]
    for owner in application_classes:
        defined |= vars(owner).keys()
        for name, value in vars(owner).items():
            if name.startswith("_") or hasattr(base, name):
                continue
            if callable(value):
                kind = "method"
                intended = _closest_match(name, methods)
            else:
                kind = "setting"
                intended = _closest_match(name, settings)
            if intended and intended not in defined:
                message = (
                    f"{cls.__name__}.{name} is not a {kind} of {base.__name__}: "
                    f"did you mean {intended}? If it is your own attribute, prefix it with an underscore"
                )
                if not may_be_application_name(worker, intended, value):
                    raise BadPolicy(message)
                log_warning(message)


def check_job(worker: Any, base: Any, work: Any = None, methods: Sequence[str] = METHODS) -> Any:
    """Check that a worker can start, and return its job: `work`, or else its `perform` method.

    Args:
        worker: an instance of the application's class.
        base: the library class. The job must accept the arguments of its `perform`, or all but the term.
        work: the function passed to `process` or `start`, if any.
        methods: the methods that may be overridden.

    Raises:
        BadPolicy: the worker is not initialised or has no job, or its job or a hook cannot be called.
    """
    name = type(worker).__name__
    if not hasattr(worker, "_politics_register"):
        raise BadPolicy(
            f"{name}.__init__ must call super().__init__() with the arguments of {base.__name__}. "
            "In a dataclass, call it from __post_init__"
        )
    if work is None:
        label = "perform"
        job = worker.perform
    else:
        label = "the job"
        job = work
    hooks = [(method, getattr(worker, method)) for method in methods if method != "perform"]
    check_plain_callables(name, [*hooks, (label, job)], work=label)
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
    report_term_parameter(worker.group, job, *arguments)
    _warn_if_class_redefined(worker)
    return checked


class WithoutTerm:
    """Calls a job without its last argument, the term. Unlike a closure, it can be pickled."""

    def __init__(self, job: Callable[..., Any]) -> None:
        self.job = job

    def __call__(self, *arguments: object) -> Any:
        """Call the job, and return its result."""
        return self.job(*arguments[:-1])


def accepting_term(job: Callable[..., T], *arguments: str) -> Callable[..., T]:
    """Return a callable that takes these arguments, and passes the last one, the term, only if `job` accepts it.

    If the term would replace a default, `term_parameter.py` decides.

    Raises:
        TypeError: the job cannot be called either way.
    """
    other_arguments = arguments[:-1]
    try:
        check_call(job, *arguments)
    except TypeError as problem:
        try:
            check_call(job, *other_arguments)
        except TypeError:
            raise problem from None
        if other_arguments and "term" in signature(job).parameters:  # it would get the shard or bucket as `term`
            raise
        return WithoutTerm(job)
    if keeps_default(job, *arguments):
        return WithoutTerm(job)
    return job


def is_async(function: object) -> bool:
    """Return whether calling this function, method, partial or callable object returns a coroutine."""
    while isinstance(function, functools.partial | WithoutTerm):
        function = function.job if isinstance(function, WithoutTerm) else function.func
    call = getattr(type(function), "__call__", None)  # noqa: B004 (this method may be async, too)
    return inspect.iscoroutinefunction(function) or inspect.iscoroutinefunction(call)


def check_plain_callables(owner: str, functions: Iterable[tuple[str, object]], work: str = "") -> None:
    """Reject generator functions and async functions, because calling them runs nothing.

    Args:
        owner: the object that has these functions, as named in the message.
        functions: (name, function) pairs.
        work: the name of the one function that is awaited, and so may be async.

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


def check_time_limit(seconds: object) -> float | None:
    """Return a `time_limit` in seconds, or None. Raises `BadPolicy` like `check_duration`."""
    return None if seconds is None else check_duration("time_limit", seconds)


def time_limit_of(worker: object, given: Container[str]) -> float | None:
    """Return a worker's `time_limit` in seconds; None, with a warning, if the attribute belongs to the application.

    Args:
        worker: a worker.
        given: the settings that were passed as keyword arguments. Those are always used.

    Raises:
        BadPolicy: the limit is invalid.
    """
    value = getattr(worker, "time_limit", None)
    if value is None or "time_limit" in given:
        return check_time_limit(value)
    if is_application_attribute(worker, "time_limit"):
        reason = "it is not a duration such as 300 or '5m'"
        if is_time_limit(value):
            reason = "the class's own methods use it. Pass time_limit= to the constructor"
        warn_ignored(worker, "time_limit", reason)
        return None
    return check_time_limit(value)


def describe_unrun_result(result: object) -> str:
    """Return an error message if a job's result would have to be awaited or iterated, otherwise an empty string."""
    if inspect.iscoroutine(result) or inspect.isgenerator(result) or inspect.isasyncgen(result):
        if inspect.iscoroutine(result):
            result.close()  # avoids a "never awaited" warning at some unrelated moment
        return f"The job returned a {type(result).__name__}, which is never run. Do the work before returning"
    return ""


_started = WeakValueDictionary[int, Any]()  # keyed by `id`, because a dataclass may be unhashable


def _warn_if_class_redefined(worker: Any) -> None:
    """Warn if a worker from an earlier definition of the same class is still running in the same group.

    Streamlit reruns its script on every click, and people rerun notebook cells. The old worker keeps winning elections.
    """
    cls = type(worker)
    identity = attrgetter("__class__.__module__", "__class__.__qualname__", "group")
    started = [ref() for ref in _started.valuerefs()]  # `values()` fails if another thread starts a worker
    others = [other for other in started if other and type(other) is not cls and _is_in_elections(other)]
    if any(identity(other) == identity(worker) for other in others):
        message = "%s: an earlier %s is still running; call stop() before redefining the class"
        log.warning(message, worker.group, cls.__name__)
    _started[id(worker)] = worker


def _is_in_elections(worker: Any) -> bool:
    life_cycle = worker._politics_life_cycle  # reading `running` would have a side effect: see `refusals.py`
    return life_cycle is not None and life_cycle.alive and not life_cycle.refused


def trim_traceback(error: E) -> E:
    """Remove our own frames from the top of the error's traceback, and return the error."""
    frames = error.__traceback__
    while frames and package_of(frames.tb_frame) in _CALLER_PACKAGES:
        frames = frames.tb_next
    return error.with_traceback(frames)


def check_not_in_event_loop(caller: str) -> None:
    """Raise `RuntimeError` if this thread is running an event loop, which the blocking `caller` would freeze."""
    if in_event_loop():
        raise RuntimeError(
            f"{caller} blocks until the worker stops, and would freeze this thread's event loop. "
            "Use `await asyncio.to_thread(worker.process)`, or start() and stop()"
        )


def _closest_match(name: str, known: Iterable[str]) -> str | None:
    matches = difflib.get_close_matches(name.lower(), known, n=1, cutoff=0.8)
    return matches[0] if matches else None
