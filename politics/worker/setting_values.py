"""Tells whether a value would suit a setting. If not, an attribute with a similar name is the application's own."""

import re
from collections.abc import Callable
from datetime import timedelta, tzinfo
from typing import Any

from election import BadPolicy, Register
from election.stores.adapters import ADAPTERS
from election.values.durations import to_seconds
from politics.worker.cron.schedule import cron_schedule
from politics.worker.record.attempts import Retry


def suits(setting: str, value: Any) -> bool:
    """Return whether `value` is of the kind that a setting takes. A lazy proxy is never evaluated."""
    return _TESTS.get(setting, _is_flag)(value)


def is_unmistakable(setting: str, value: Any) -> bool:
    """Return whether a value suits a setting, and could hardly be meant for anything else, as a number could."""
    return setting in _WITH_OWN_SYNTAX and suits(setting, value)


def _is_a(value: object, *classes: type) -> bool:
    return issubclass(type(value), classes)  # `isinstance` would evaluate a lazy proxy


def _is_flag(value: object) -> bool:
    return type(value) is bool


def _is_number(value: object) -> bool:
    return type(value) in (int, float)


def _is_duration(value: Any) -> bool:
    if not _is_a(value, str):
        return _is_number(value) or _is_a(value, timedelta)
    try:
        to_seconds(value, "the value")
    except BadPolicy:
        return False
    return True


def _as_strings(value: Any) -> list[str]:
    """Return a string, or a list or tuple of them, as a list. It is empty for any other value."""
    items = list(value) if _is_a(value, list, tuple) else [value]
    return items if all(_is_a(item, str) for item in items) else []


def _is_schedule(value: Any) -> bool:
    expressions = _as_strings(value)
    if not expressions:
        return False
    try:
        cron_schedule(expressions, "UTC")
    except BadPolicy, ValueError:  # `int` rejects a very long number
        return False
    return True


def _is_store(value: Any) -> bool:
    if not _is_a(value, str):
        return Register in type(value).__mro__
    scheme, separator, _ = value.partition("://")
    return bool(separator) and (scheme in ADAPTERS or scheme == "local")


def _is_servers(value: Any) -> bool:
    """A list counts if it has a port or an IP address. One string needs memcached's port: it may be any server."""
    if _is_a(value, str):
        return ":11211" in value
    return any(re.search(r"[.:]\d", host) for host in _as_strings(value))


def _one_of(*words: str) -> Callable[[Any], bool]:
    return lambda value: _is_a(value, str) and value in words


_TESTS: dict[str, Callable[[Any], bool]] = {
    **dict.fromkeys(("iteration_length", "deadline", "jitter", "lease_ttl", "time_limit", "grace"), _is_duration),
    **dict.fromkeys(("leader_priority", "shards", "weight", "buckets", "threads"), _is_number),
    "group": lambda value: _is_a(value, str),
    "timezone": lambda value: _is_a(value, str, tzinfo),
    "schedule": _is_schedule,
    "store": _is_store,
    "servers": _is_servers,
    "catch_up": _one_of("latest", "all", "skip"),
    "on_overrun": _one_of("skip", "catch_up"),
    "on_failover": _one_of("rerun", "skip"),
    "on_error": lambda value: _is_a(value, Retry) or _one_of("done", "retry")(value),
    "eligible": callable,
}
"""The test for each setting that is not a flag."""
_WITH_OWN_SYNTAX = ("schedule", "store", "catch_up", "on_overrun", "on_failover", "on_error")
