"""Makes zeroconf draw its random delays from our generator, so that a query on the network cannot change a job's."""

import contextlib
import random  # noqa: TID251
import threading
from collections.abc import Iterator

from discovery.beacon.loop import THREAD_NAME
from election.runtime.randomness import lend_own_random, own_random


@contextlib.contextmanager
def importing_with_own_random() -> Iterator[None]:
    """Wrap the import of zeroconf. Some of its compiled modules bind `random.randint` as they load.

    They get a function that behaves like the original, except on a beacon's thread.
    """
    original = random.randint

    def randint(a: int, b: int) -> int:
        is_ours = threading.current_thread().name == THREAD_NAME
        return own_random.randint(a, b) if is_ours else original(a, b)

    random.randint = randint
    try:
        yield
    finally:
        random.randint = original
    lend_own_random("zeroconf")
