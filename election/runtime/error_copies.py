"""Copies an exception from another process without calling its `__init__`, which may not accept its `args`."""

from collections.abc import Sequence
from typing import Any


def arguments_of(error: BaseException) -> tuple[Any, ...]:
    """Return the arguments for `rebuild_error`. Unlike `args`, they include an `OSError`'s paths."""
    if isinstance(error, OSError):
        arguments = OSError.__reduce__(error)[1]  # what pickle would pass to the constructor
        return tuple(arguments)
    return error.args


def rebuild_error[E: BaseException](error_class: type[E], arguments: Sequence[Any]) -> E:
    """Create an exception as its built-in base class would. That sets fields such as `errno`, but no others."""
    error = error_class.__new__(error_class, *arguments)
    built_in: Any = next(base for base in error_class.__mro__ if base.__module__ == "builtins")
    built_in.__init__(error, *arguments)
    return error
