"""Warnings for worker settings that have no effect.

They are logged rather than raised because the attribute may belong to the application, and rather than passed to
`warnings.warn` because Python hides or deduplicates those.
"""

import inspect
from collections.abc import Iterable, Mapping
from datetime import timedelta

from election.runtime.loggers import enable_loggers
from politics.runtime.loggers import guarded_logger

log = guarded_logger("politics")


def log_warning(message: str) -> None:
    """Log a configuration warning, even if `dictConfig` has disabled existing loggers."""
    enable_loggers()
    log.warning("%s", message)


def warn_ignored(worker: object, name: str, reason: str) -> None:
    """Log that the attribute `name` is not used as a setting. The value is left out: it may contain a password."""
    log_warning(f"{type(worker).__name__}.{name} is ignored: {reason}. If it is your own attribute, rename it _{name}")


def warn_of_shadowed_settings(cls: type, base: type, names: Iterable[str]) -> None:
    """Warn about settings on a mixin that comes after `base` in the MRO, where the defaults of `base` hide them."""
    for name in names:
        owners = [owner for owner in cls.__mro__ if name in vars(owner)]
        if owners and owners[0] in base.__mro__:
            mixins = [owner for owner in owners if owner not in base.__mro__]
            for mixin in mixins:
                advice = f"list {mixin.__name__} before {base.__name__} in the bases of {cls.__name__}"
                log_warning(f"{mixin.__name__}.{name} is ignored: {advice}")


def warn_of_class_settings(worker: object, arguments: Mapping[str, object]) -> None:
    """Warn about class attributes that differ from the constructor `arguments`, on a worker that reads only those."""
    for name, value in arguments.items():
        found = inspect.getattr_static(type(worker), name, value)
        is_data = not hasattr(found, "__get__")  # not a method or a property
        if is_data and _fingerprint(found) != _fingerprint(value):
            warn_ignored(worker, name, f"pass {name}= to the constructor")


def snapshot(worker: object, names: Iterable[str]) -> dict[str, object]:
    """Return a comparable, picklable summary of these attributes. Properties are not evaluated."""
    return {name: _fingerprint(inspect.getattr_static(worker, name, None)) for name in names}


def _fingerprint(value: object) -> object:
    if isinstance(value, list | tuple) and all(isinstance(item, str) for item in value):
        return tuple(value)
    if isinstance(value, str | int | float | timedelta | None):
        return value
    return id(value)
