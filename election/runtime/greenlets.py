"""Programs that gevent or eventlet has patched.

There `threading` makes greenlets, which all share one real thread. A driver written in C, a long computation and
`subprocess` of another library keep that thread busy, and then no greenlet renews a lease. So a real thread stands by,
and renews what is overdue. It has connections of its own, since a patched socket belongs to the thread that made it.
"""

import atexit
import functools
import logging
import sys
import threading
import time
from collections.abc import Callable
from types import FrameType
from typing import Any, NamedTuple

from election.runtime.forks import fork_detector

log = logging.getLogger("election")

ENDING = 1.0
"""Seconds for which the end of the process waits for its real threads."""
_running = dict[object, Callable[[], bool]]()
"""The work of the real threads, each with a detector of forks, since a child does not have them."""
_ends = False


class RealThreads(NamedTuple):
    """Functions that gevent or eventlet has replaced."""

    start: Callable[[Callable[[], object], tuple[()]], object]
    """Starts a real thread, which is a daemon."""
    sleep: Callable[[float], object]
    """Waits in such a thread."""


def real_threads() -> RealThreads | None:
    """Return how to start a real thread, if `threading` makes greenlets now; None if it makes real threads."""
    gevent: Any = sys.modules.get("gevent.monkey")
    if gevent and gevent.is_module_patched("threading"):
        return RealThreads(gevent.get_original("_thread", "start_new_thread"), gevent.get_original("time", "sleep"))
    if gevent and gevent.is_module_patched("socket"):
        _warn_of_sockets()
    eventlet: Any = sys.modules.get("eventlet.patcher")
    if eventlet and eventlet.is_monkey_patched("thread"):
        return RealThreads(eventlet.original("_thread").start_new_thread, eventlet.original("time").sleep)
    return None


@functools.cache  # so that it is said once
def _warn_of_sockets() -> None:
    log.error(
        "gevent has patched sockets and not threads, so most stores fail, whose connections are "
        "used by several threads: call monkey.patch_all() without thread=False"
    )


def start_real_thread(real: RealThreads, work: Callable[[], object]) -> None:
    """Run `work` in a real thread. It must end soon when `process_ends`, which waits for it.

    If Python stops a thread in the middle of a switch between greenlets, that crashes the process.
    """

    def run() -> None:
        try:
            work()
        finally:
            del _running[work]

    _wait_at_exit(real)
    _running[work] = fork_detector()
    real.start(run, ())


def process_ends() -> bool:
    """Return whether the interpreter has begun to end."""
    return _ends


@functools.cache  # so that it is registered once
def _wait_at_exit(real: RealThreads) -> None:
    @atexit.register
    def wait() -> None:
        global _ends
        _ends, end = True, time.monotonic() + ENDING
        while not all(forked() for forked in tuple(_running.values())) and time.monotonic() < end:
            real.sleep(0.005)


def in_event_loop() -> bool:
    """Return whether the caller is in an event loop, which would stand still if it waited.

    The loop that asyncio names belongs to the real thread. So with greenlets it may be run by another one.
    """
    asyncio: Any = sys.modules.get("asyncio.events")  # without this module no loop runs
    if not asyncio or not asyncio._get_running_loop():
        return False
    frame: FrameType | None = sys._getframe()
    while frame and real_threads() and frame.f_code.co_name != "run_forever":
        frame = frame.f_back
    return frame is not None


def join_thread(thread: threading.Thread, seconds: float) -> None:
    """Wait for the end of a thread, for so many seconds at most.

    On Python 3.13 and later, eventlet raises its `Timeout` when they are over, and `Thread.join` would raise that.
    """
    try:
        thread.join(seconds)
    except BaseException as exc:
        if not type(exc).__module__.startswith("eventlet.") or getattr(exc, "seconds", None) != seconds:
            raise


def end_thread() -> None:
    """Free what gevent keeps for the real thread that calls this and ends."""
    if gevent := sys.modules.get("gevent"):
        gevent.get_hub().destroy(destroy_loop=True)
