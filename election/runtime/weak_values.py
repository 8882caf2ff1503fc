"""A dictionary of weak references whose clean-up cannot lose a signal handler's exception."""

import functools
import weakref


class WeakValues[K, V]:
    """Like `WeakValueDictionary`, whose callbacks are Python code. An exception that strikes in one is only printed."""

    def __init__(self) -> None:
        self._references: dict[K, weakref.ref[V]] = {}

    def get(self, key: K) -> V | None:
        """Return the value, or None if there is none or it has been collected."""
        reference = self._references.get(key)
        return reference() if reference else None

    def put(self, key: K, value: V) -> V:
        """Store the value until it is collected or replaced, and return it."""
        self._references[key] = weakref.ref(value, functools.partial(self._references.pop, key))
        return value
