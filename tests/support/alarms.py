"""A signal handler that raises `TimeoutError`, as an application's does to limit a step with `signal.alarm`."""

import contextlib
import signal
import threading
from collections.abc import Callable, Iterator

ALARM_SECONDS = 0.3
"""Long enough for the block to have begun its wait. If it has not, the exception only takes an easier way out."""


class Alarm(TimeoutError):
    pass


@contextlib.contextmanager
def alarm_soon(after: Callable[[], object] = lambda: None) -> Iterator[None]:
    """Interrupt a block on the main thread with `Alarm`, but not before `after` has returned.

    pytest-timeout has SIGALRM, so this uses another signal.
    """
    thread = threading.get_ident()

    def send() -> None:
        after()
        signal.pthread_kill(thread, signal.SIGUSR1)

    def interrupt(*_: object) -> None:
        raise Alarm("too slow")

    previous = signal.signal(signal.SIGUSR1, interrupt)
    timer = threading.Timer(ALARM_SECONDS, send)
    try:
        timer.start()
        yield
    finally:
        timer.cancel()
        timer.join()
        signal.signal(signal.SIGUSR1, previous)
