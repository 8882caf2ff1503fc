"""Heuristics for worker subclasses that predate a setting or method and use its name for something else.

Each function only answers a question. A caller that ignores an attribute because of the answer must log a warning.
"""

import inspect
import re
from collections.abc import Iterator
from datetime import timedelta
from types import CodeType

SCHEDULE_OPTIONS = ("timezone", "catch_up", "deadline", "jitter")
"""Settings that have no meaning without a schedule."""


def is_application_attribute(worker: object, name: str, *, predates_schedules: bool) -> bool:
    """Return whether the attribute `name` belongs to the application, although a setting has the same name.

    Args:
        worker: a worker whose attribute `name` differs from the default and was not passed as a keyword argument.
        name: the name of the setting.
        predates_schedules: the base class was released before `schedule`, its options and `on_error` existed.
    """
    value = getattr(worker, name)
    if name == "time_limit":
        is_duration = isinstance(value, int | float | timedelta) and not isinstance(value, bool)
        return not is_duration or _uses_attribute(type(worker), name)
    if not predates_schedules:
        return False
    if name in SCHEDULE_OPTIONS:
        return not isinstance(getattr(worker, "schedule", None), str)
    if name == "schedule" and (isinstance(value, timedelta) or _contains_cron(value)):
        return not isinstance(value, str) and _uses_attribute(type(worker), name)
    return not isinstance(value, str)


def may_be_application_name(worker: object, setting: str, value: object, *, predates_schedules: bool) -> bool:
    """Return whether an attribute that is spelled almost like `setting` may belong to the application.

    A value that looks like a store or a schedule never does: ignoring it could elect two leaders, or run the job at
    the wrong time.
    """
    if setting == "time_limit":
        return True
    if not predates_schedules or isinstance(getattr(worker, "schedule", None), str):
        return False
    if setting == "schedule":
        return not (isinstance(value, str) and _contains_cron(value))
    has_store = any(getattr(worker, name, None) is not None for name in ("servers", "store"))
    if setting not in ("servers", "store") or has_store:
        return True
    if isinstance(value, str):
        return "://" not in value
    hosts = value if isinstance(value, list | tuple) else []
    return not hosts or not all(isinstance(host, str) and re.search(r"[.:]\d", host) for host in hosts)


def _contains_cron(value: object) -> bool:
    if isinstance(value, list | tuple | set | frozenset):
        return any(isinstance(each, str) and _contains_cron(each) for each in value)
    text = value.decode(errors="replace") if isinstance(value, bytes) else value
    return isinstance(text, str) and (text.startswith("@") or len(text.split()) >= 5)


def _uses_attribute(kind: type, name: str) -> bool:
    """Return whether a method that the application defined reads or assigns an attribute called `name`."""
    members = [each for part in kind.__mro__ if not _is_library_class(part) for each in vars(part).values()]
    return any(name in code.co_names for member in members for code in _codes(member))


def _is_library_class(kind: type) -> bool:
    return kind.__module__.startswith("politics.")


def _codes(function: object) -> Iterator[CodeType]:
    """Yield the code of a function and its nested functions, except class bodies."""
    function = getattr(function, "fget", None) or getattr(function, "__func__", function)
    codes = [getattr(function, "__code__", None)]
    for code in codes:
        if isinstance(code, CodeType):
            if "__qualname__" not in code.co_names:
                yield code
            codes += filter(inspect.iscode, code.co_consts)


def calls_super(kind: type, method: str) -> bool:
    """Return whether `kind` overrides `method`, needs no arguments for it, and calls the inherited method from it."""
    function = inspect.unwrap(getattr(kind, method))
    if not inspect.isfunction(function):
        return False
    code = function.__code__
    required = code.co_argcount - len(function.__defaults__ or ())
    if required > 1 or code.co_kwonlyargcount > len(function.__kwdefaults__ or ()):
        return False
    if not any(method in each.co_names for each in (code, *filter(inspect.iscode, code.co_consts))):
        return False
    return "__class__" in code.co_freevars or any(each.__name__ in code.co_names for each in kind.__mro__[1:-1])
