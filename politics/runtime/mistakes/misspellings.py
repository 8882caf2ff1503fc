"""Finds a class attribute that is spelled almost like one of a worker's settings or methods."""

import difflib
import inspect
from collections.abc import Callable, Iterable, Sequence

from election import BadPolicy
from politics._compat.subclasses import may_be_application_name
from politics.runtime.mistakes.familiar_names import warn_of_familiar_attributes
from politics.runtime.mistakes.ignored_settings import log_warning, warn_of_shadowed_settings

METHODS = ("perform", "eligible", "on_elected", "on_lost", "on_event")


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


def _closest_match(name: str, known: Iterable[str]) -> str | None:
    matches = difflib.get_close_matches(name.lower(), known, n=1, cutoff=0.8)
    return matches[0] if matches else None
