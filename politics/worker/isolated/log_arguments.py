"""Turns the arguments of a run's log message into plain data, so that the worker's filters can mask them.

The worker must not load the application's objects: their `str` may query a database, for example.
"""

import contextlib
import logging
import numbers
from collections.abc import Mapping
from typing import Any


def message_fields(record: logging.LogRecord) -> dict[str, object]:
    """Return the record's `msg` and `args` for the worker. They are merged only if they would give another text."""
    message = record.getMessage()
    if record.args:
        with contextlib.suppress(Exception):  # the application's `str` or `repr` may raise anything
            template = str(record.msg)
            arguments = _plain(dict(record.args) if isinstance(record.args, Mapping) else record.args)
            if template % arguments == message:
                return {"msg": template, "args": arguments}
    return {"msg": message, "args": ()}


def _plain(value: Any) -> object:
    if value is None or type(value) in (str, bytes, int, float, bool):
        return value
    if type(value) in (list, tuple):
        return type(value)(map(_plain, value))
    if type(value) is dict:
        return {_plain(key): _plain(item) for key, item in value.items()}
    stand_in = _Text(value)
    if isinstance(value, numbers.Integral):
        stand_in = _Number(value)
        stand_in.number = int(value)
    elif isinstance(value, numbers.Number) and hasattr(value, "__float__"):
        stand_in = _Number(value)
        stand_in.number = value.__float__()
    stand_in.representation = repr(value)
    return stand_in


class _Text(str):
    """Stands in for an object under `%s` and `%r`."""

    representation = ""

    def __repr__(self) -> str:
        return self.representation


class _Number(_Text):
    """Stands in for a number such as a `Decimal` or an `HTTPStatus`, also under `%d`, `%x` and `%f`."""

    number: float = 0

    def __index__(self) -> int:
        return int(self.number)

    def __float__(self) -> float:
        return float(self.number)
