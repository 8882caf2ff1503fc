"""`PerStore`: what all locks of a process share, for each store and clock."""

import weakref
from collections.abc import Callable

from election.register import Register
from election.runtime.overrides import current_fake_machine


class PerStore[T]:
    """One value for each register, which is built on first use and does not keep the register alive. Thread-safe.

    Each fake clock has its own values, because its times mean nothing to another clock.
    """

    def __init__(self, factory: Callable[[], T]) -> None:
        self._factory = factory
        self._values: dict[tuple[int, int], T] = {}  # by `id`: a custom register may be unhashable

    def get(self, register: Register, *, from_url: bool) -> T:
        """Return the value for `register` and this thread's clock. `from_url` says whether we opened the register."""
        fake = current_fake_machine()
        # On a fake clock, all URLs name one store, but each acquisition opens a new register for it.
        owner = fake if fake and from_url else _referenceable(register)
        key = (id(fake), id(owner))
        if key not in self._values:
            self._drop_with(owner, key)
            if fake:
                self._drop_with(fake, key)
            self._values.setdefault(key, self._factory())  # atomic, so threads that race here get the same value
        return self._values[key]

    def _drop_with(self, owner: object, key: tuple[int, int]) -> None:
        cleanup = weakref.finalize(owner, self._values.pop, key, None)
        cleanup.atexit = False


def _referenceable(register: Register) -> Register:
    """Return `register`, or the one behind it if it allows no weak reference, like a wrapper with `__slots__`."""
    try:
        weakref.ref(register)
    except TypeError:
        return register.shard("")
    return register
