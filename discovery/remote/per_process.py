"""Process-wide objects that are created on first use."""

import functools
import threading
from collections.abc import Callable

from election.runtime.forks import ProcessLocal


def once_per_process[T](factory: Callable[[], T]) -> Callable[[], T]:
    """Decorator: like `functools.cache`, but racing threads share one call, and a forked child calls again."""
    state = ProcessLocal(lambda: (threading.Lock(), functools.cache(factory)))

    @functools.wraps(factory)
    def get() -> T:
        lock, cached = state.get()
        with lock:
            return cached()

    return get
