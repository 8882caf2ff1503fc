"""The machine on which this process runs, as far as a test can replace it.

Workers and locks get their time, threads, locks, event loops and stores from functions that first ask here. So a test
hands in one object, and need not know which module does what. `politics.testing` uses this.
"""

from __future__ import annotations

import contextlib
import threading
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager
from typing import TYPE_CHECKING, Any, Protocol

if TYPE_CHECKING:
    import asyncio


class FakeMachine(Protocol):
    """What a test hands in, in the place of the real machine."""

    def now(self) -> float:
        """See `Clock.now`."""
        ...

    def wait(self, event: threading.Event, seconds: float) -> bool:
        """See `Clock.wait`."""
        ...

    def time_ns(self) -> int:
        """Return the wall clock, as `time.time_ns` does."""
        ...

    def thread(self, work: Callable[[], object], name: str) -> threading.Thread:
        """Return a daemon thread that has not started."""
        ...

    def lock(self) -> AbstractContextManager[Any]:
        """Return a lock whose holder may wait."""
        ...

    def event_loop(self) -> asyncio.AbstractEventLoop:
        """Return a new event loop."""
        ...

    def open_store(self, url: str) -> Any:
        """Return a `Register`, whatever the URL."""
        ...


handed_in = list[tuple[FakeMachine, Callable[[], bool]]]()
"""Empty outside of such tests. The clock, which is read very often, looks here before it calls
`current_fake_machine`."""


@contextlib.contextmanager
def override_machine(machine: FakeMachine, *, applies: Callable[[], bool]) -> Iterator[None]:
    """Use `machine` during this block, on all threads on which `applies` returns True."""
    handed_in.append((machine, applies))
    try:
        yield
    finally:
        handed_in.pop()


def current_fake_machine() -> FakeMachine | None:
    """Return the machine that a test has handed in, if it applies to the current thread; None for the real one."""
    return handed_in[-1][0] if handed_in and handed_in[-1][1]() else None


def new_thread(work: Callable[[], object], name: str) -> threading.Thread:
    """Return a daemon thread that has not started."""
    test = current_fake_machine()
    return test.thread(work, name) if test else threading.Thread(target=work, name=name, daemon=True)


def new_lock() -> AbstractContextManager[Any]:
    """Return a lock whose holder may wait."""
    test = current_fake_machine()
    return test.lock() if test else threading.Lock()
