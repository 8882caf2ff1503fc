"""Finds mistakes in a worker's class that would silently lose its work, when the worker is made or started."""

import contextlib
import difflib
import inspect
import logging
import sys
from collections.abc import Callable, Container, Iterable, Sequence
from datetime import timedelta
from operator import attrgetter
from typing import Any, TypeVar
from weakref import WeakValueDictionary

from election import BadPolicy
from election.durations import YEAR_SECONDS, to_seconds
from election.runtime.greenlets import in_event_loop
from politics._compat.subclasses import is_application_attribute
from politics.runtime.ignored_settings import log_warning, warn_ignored, warn_of_shadowed_settings

log = logging.getLogger("politics")

METHODS = ("perform", "eligible", "on_elected", "on_lost", "on_event")

_CALLER_PACKAGES = {"politics", "asyncio", "concurrent", "importlib", "_frozen_importlib", "_frozen_importlib_external"}
"""Packages whose frames are left out at the beginning of a program's traceback."""
E = TypeVar("E", bound=BaseException)
T = TypeVar("T")

_GENERATORS = (
    (inspect.isasyncgenfunction, "an async generator"),
    (inspect.isgeneratorfunction, "a generator"),
)


def check_misspellings(
    base: type,
    kind: type,
    methods: Sequence[str] = METHODS,
    is_own: Callable[[str, object], bool] = lambda _setting, _value: False,
) -> None:
    """Refuse a class with an attribute that is spelled almost like a setting or a method, and would be ignored.

    An attribute is accepted if its name begins with `_`. It is also accepted if its class, or one derived from that,
    sets the right name too. It does not count that a parent sets the right name: the attribute may be meant to replace
    it.

    Args:
        base: our class. It has or inherits all methods, and all settings, with annotations.
        kind: the program's class, which is derived from it.
        methods: the methods that may be overridden.
        is_own: takes the right name and the value; returns whether it may be an attribute of the program's own. Such an
            attribute leads to a warning only.

    Raises:
        BadPolicy: the message names both attributes.
    """
    settings = [name for part in base.__mro__ for name in inspect.get_annotations(part) if name[0] != "_"]
    warn_of_shadowed_settings(kind, base, settings)
    set_so_far: set[str] = set()
    for part in kind.__mro__[: kind.__mro__.index(base)]:
        set_so_far |= vars(part).keys()
        for name, value in vars(part).items():
            if name.startswith("_") or hasattr(base, name):
                continue
            meant = _closest_match(name, methods if callable(value) else settings)
            if meant and meant not in set_so_far:
                what = "method" if callable(value) else "setting"
                text = f"{kind.__name__}.{name} is no {what} of a {base.__name__}: did you mean {meant}? "
                text += "If it is something of your own, begin its name with an underscore"
                if not is_own(meant, value):
                    raise BadPolicy(text)
                log_warning(text)


def signature(function: Callable[..., object], *, follow_wrapped: bool = True) -> inspect.Signature:
    """Return the signature of a function. Annotations are not evaluated: only type checkers may import their names."""
    if sys.version_info >= (3, 14):
        from annotationlib import Format

        return inspect.signature(function, follow_wrapped=follow_wrapped, annotation_format=Format.STRING)
    return inspect.signature(function, follow_wrapped=follow_wrapped)


def check_call(function: Callable[..., object], *arguments: str) -> None:
    """Raise `TypeError` if `function` cannot accept these positional arguments.

    A decorator may supply further arguments, so a wrapped function is only checked for accepting too few, and only if
    its wrapper takes `*args`.
    """
    with contextlib.suppress(ValueError):  # some C functions have no signature
        outer = signature(function, follow_wrapped=False)
        outer.bind(*arguments)
        if any(each.kind is each.VAR_POSITIONAL for each in outer.parameters.values()):
            signature(function).bind_partial(*arguments)


def is_async(function: object) -> bool:
    """Return whether a call makes a coroutine. `function` may also be a method, a partial or an object."""
    call = getattr(type(function), "__call__", None)  # noqa: B004 (this method may be async, too)
    return inspect.iscoroutinefunction(function) or inspect.iscoroutinefunction(call)


def check_plain_callables(owner: str, functions: Iterable[tuple[str, object]], work: str = "") -> None:
    """Refuse functions that run nothing when they are called, because they are generators or async.

    Args:
        owner: what the message calls the object that has these functions.
        functions: each with its name.
        work: the name of the one function that may be async, because we await it; empty: none may.

    Raises:
        BadPolicy: the message names the function, and says what it is and what to do.
    """
    for name, function in functions:
        for asked in (function, getattr(type(function), "__call__", None)):  # noqa: B004 (this method may be one, too)
            for is_so, what in _GENERATORS:
                if is_so(asked):
                    raise BadPolicy(f"{name} of {owner} is {what}, and a call would run none of it: leave out `yield`")
        if name != work and is_async(function):
            raise BadPolicy(f"{name} of {owner} is an async function, and nobody awaits it: write `def`")


def check_arguments(owner: str, work: Callable[..., object], *arguments: str) -> None:
    """Refuse work that cannot be called with these arguments: it would fail each time, the first of them at night.

    Raises:
        BadPolicy: the message says how the work is called.
    """
    try:
        check_call(work, *arguments)
    except TypeError as exc:
        raise BadPolicy(f"{owner} calls its work as perform({', '.join(arguments)}): {exc}") from exc


def check_policies(on_failover: str, on_error: str, what: str) -> None:
    """Refuse settings that are unknown or contradict each other.

    Args:
        on_failover, on_error: the settings.
        what: "slot" or "tick", for the message.

    Raises:
        BadPolicy: the message names the setting.
    """
    if on_failover not in ("rerun", "skip"):
        raise BadPolicy(f"on_failover must be 'rerun' or 'skip', not {on_failover!r}")
    if on_error not in ("done", "retry"):
        raise BadPolicy(f"on_error must be 'done' or 'retry', not {on_error!r}")
    if (on_error, on_failover) == ("retry", "skip"):
        raise BadPolicy(f"on_error='retry' runs a {what} again, and on_failover='skip' forbids that: change one")


def as_seconds(value: T | timedelta, setting: str) -> T | float:
    """Convert a `timedelta` to seconds. Other values pass through to the caller's own range check."""
    return to_seconds(value, setting) if isinstance(value, timedelta) else value


def check_duration(setting: str, value: object) -> float:
    """Return a duration in seconds. Raises `BadPolicy` unless it is positive and at most a year."""
    seconds = as_seconds(value, setting)
    to_seconds(seconds, setting, positive=True, maximum=YEAR_SECONDS)
    assert isinstance(seconds, int | float)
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
    if is_application_attribute(worker, "time_limit", predates_schedules=False):
        reason = "it is not a duration, or the class's own methods use it. Pass time_limit= to the constructor"
        warn_ignored(worker, "time_limit", reason)
        return None
    return check_time_limit(value)


def describe_unrun_result(result: object) -> str:
    """Return what is wrong if the work has returned something that must be awaited or iterated; else ""."""
    if inspect.iscoroutine(result) or inspect.isgenerator(result) or inspect.isasyncgen(result):
        if inspect.iscoroutine(result):
            result.close()  # otherwise Python would warn of it, in the middle of something else
        return f"the work returned a {type(result).__name__}, which nobody runs: return after the work is done"
    return ""


_started = WeakValueDictionary[int, Any]()  # by `id`, since a dataclass cannot be hashed


def warn_if_class_redefined(worker: Any) -> None:
    """Say so if a worker still runs whose class was defined by the same code, which has been run again since.

    Streamlit does so with each click, and people do with a cell of a notebook. Each such worker takes its turn. A
    program may also make a class for each of several groups.
    """
    kind, place = type(worker), attrgetter("__class__.__module__", "__class__.__qualname__", "group")
    known = [key() for key in _started.valuerefs()]  # and not `values()`: other threads start workers, too
    others = [each for each in known if each and each.running and type(each) is not kind]
    if any(place(each) == place(worker) for each in others):
        text = "%s: the earlier %s still runs beside this one: call stop() before you define the class anew"
        log.warning(text, worker.group, kind.__name__)
    _started[id(worker)] = worker


def trim_traceback(error: E) -> E:
    """Return the error with a traceback that begins in the code of the program, and not in ours, which called it."""
    frames = error.__traceback__
    while frames and frames.tb_frame.f_globals.get("__name__", "").partition(".")[0] in _CALLER_PACKAGES:
        frames = frames.tb_next
    return error.with_traceback(frames)


def check_not_in_event_loop(what: str) -> None:
    """Refuse to wait in a thread that runs an event loop, since the loop would stand still.

    Raises:
        RuntimeError: this thread runs one.
    """
    if in_event_loop():
        raise RuntimeError(
            f"{what} waits until the worker ends, and would freeze this thread's event loop: "
            f"use `await asyncio.to_thread(worker.process)`, or start() and stop()"
        )


def _closest_match(name: str, known: Iterable[str]) -> str | None:
    """Return the known name that `name` resembles; None if there is none."""
    return next(iter(difflib.get_close_matches(name.lower(), known, n=1, cutoff=0.8)), None)
