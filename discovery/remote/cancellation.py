"""Lets an asyncio task interrupt the blocking operation that a thread runs for it."""

import threading
from collections.abc import Callable
from contextvars import ContextVar


class Wakeup(threading.Event):
    """Wakes a waiting thread when anything has changed, or to make it give up."""

    canceled = False

    def cancel(self) -> None:
        """Make the waiter give up."""
        self.canceled = True
        self.set()


class CancelScope:
    """Collects the functions that interrupt one operation. Thread-safe."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._interrupts: list[Callable[[], object]] = []
        self._canceled = False

    def run[T](self, operation: Callable[[], T]) -> T:
        """Call `operation` with this scope as the target of `on_cancel`."""
        token = _current.set(self)
        try:
            return operation()
        finally:
            _current.reset(token)

    def add(self, interrupt: Callable[[], object]) -> None:
        """Call `interrupt` when the scope is canceled, or now if it already is."""
        with self._lock:
            self._interrupts.append(interrupt)
            canceled = self._canceled
        if canceled:
            interrupt()

    def cancel(self) -> None:
        """Interrupt the operation, without waiting for it."""
        with self._lock:
            self._canceled = True
            interrupts = list(self._interrupts)
        for interrupt in interrupts:
            interrupt()


_current: ContextVar[CancelScope | None] = ContextVar("cancel_scope", default=None)


def on_cancel(interrupt: Callable[[], object]) -> None:
    """Call `interrupt`, which must not block, if the task that awaits this thread is canceled."""
    scope = _current.get()
    if scope is not None:
        scope.add(interrupt)
