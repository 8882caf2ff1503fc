"""A pytest plugin that exposes races by delaying threads at random where they hand over: `make repeat DELAYS=1`.

A test that fails with it relies on one thread being faster than another. Child processes are not delayed.
"""

import functools
import queue
import random
import threading
from concurrent.futures import Future
from time import sleep

from politics.testing.turns import TurnThread

PROBABILITY = 0.2
MAX_DELAY_SECONDS = 0.02
HANDOVERS = {
    threading.Thread: ("start",),  # the new thread is delayed too, because it sets an event before it runs
    threading.Event: ("set", "wait"),
    queue.Queue: ("put", "get"),
    Future: ("set_result", "set_exception", "result"),
}

_random = random.SystemRandom()  # tests seed the global generator


def _maybe_sleep():
    thread = threading._active.get(threading.get_ident())  # `current_thread` would recurse in a thread that is starting
    if isinstance(thread, TurnThread):  # on a fake clock, threads take turns and cannot race
        return
    if _random.random() < PROBABILITY:
        sleep(_random.uniform(0, MAX_DELAY_SECONDS))


def _with_delays(method):
    @functools.wraps(method)
    def delayed(*args, **options):
        _maybe_sleep()
        result = method(*args, **options)
        _maybe_sleep()
        return result

    return delayed


def pytest_configure():
    for owner, names in HANDOVERS.items():
        for name in names:
            setattr(owner, name, _with_delays(getattr(owner, name)))
