"""`MissingMethod`: advice for a method that people expect, but that a class does not have."""

from typing import Any


class MissingMethod:
    """A class attribute that raises an `AttributeError` with advice, so `hasattr` is false.

    Assign it under `if not TYPE_CHECKING`, so that type checkers report the call too.
    """

    def __init__(self, advice: str) -> None:
        self._advice = advice

    def __set_name__(self, owner: type, name: str) -> None:
        self._owner: Any = owner
        self._name = name

    def __get__(self, instance: object, cls: type) -> Any:
        # This attribute hides any method of that name in the classes that follow its owner in the MRO, so look there.
        later_bases = super(self._owner, cls if instance is None else instance)
        if hasattr(later_bases, self._name):  # the application's own mixin, such as `threading.Thread`
            return getattr(later_bases, self._name)
        raise AttributeError(f"{cls.__name__} has no {self._name}(). {self._advice}")
