"""Lets the main thread wait for signals and for wake-ups from other threads."""

import contextlib
import math
import queue
import signal
import socket
from typing import Any

from election.clock import uptime
from election.runtime.forks import restore_in_children
from election.runtime.signals import DUPLICATE_SIGNAL_SECONDS
from election.stores.connections.idle_connection import is_readable

_MAX_WAIT_SECONDS = 3600.0  # a selector rejects an infinite timeout
_active_queues: list["SignalQueue"] = []
"""The queues that currently handle signals, outermost first."""


class SignalQueue:
    """A queue of signal numbers, to which other threads can also `put` numbers.

        with SignalQueue(signal.SIGTERM, signal.SIGINT) as signals:
            number = signals.get(timeout=10.0)

    The previous handlers are restored at the end of the block, and in forked children. Only the main thread receives
    signals; on any other thread, only `put` works.

    Handling SIGTERM also handles a closed terminal: SIGHUP, or SIGBREAK on Windows. Those are left alone if the
    application handles or ignores them, as under nohup(1).

    The kernel may deliver a signal to any thread. Python then runs the handler on the main thread without waking it,
    so `get` waits on a socket registered with `signal.set_wakeup_fd`.
    """

    def __init__(self, *signals: int) -> None:
        self._signals = {*signals}
        if signal.SIGTERM in signals:
            hangups = [getattr(signal, name) for name in ("SIGHUP", "SIGBREAK") if hasattr(signal, name)]
            self._signals.update(number for number in hangups if signal.getsignal(number) is signal.SIG_DFL)
        self._numbers: queue.SimpleQueue[int] = queue.SimpleQueue()  # reentrant, so safe in a signal handler
        self.received = set[int]()
        """Every number that has been put, whether or not `get` has returned it."""
        self._reader, self._writer = socket.socketpair()
        self._writer.setblocking(False)
        self._previous_handlers: dict[int, Any] = {}
        self._previous_wakeup_fd: int | None = None

    def put(self, number: int) -> None:
        """Add a number and wake the waiting thread. Safe from any thread, even after the block has ended."""
        self.received.add(number)
        self._numbers.put(number)
        with contextlib.suppress(OSError):  # closed, or full of earlier wake-ups
            self._writer.send(b"!")

    def get(self, timeout: float = math.inf) -> int:
        """Return the next number in arrival order. Raise `queue.Empty` after `timeout` seconds."""
        deadline = uptime() + timeout
        while True:
            with contextlib.suppress(queue.Empty):
                return self._numbers.get_nowait()
            remaining = deadline - uptime()
            if remaining <= 0:
                raise queue.Empty
            # A socket's own timeout would look like the `TimeoutError` that an application's handler may raise here.
            if is_readable(self._reader, min(remaining, _MAX_WAIT_SECONDS)):
                self._reader.recv(4096)

    def __enter__(self) -> "SignalQueue":
        # Don't test `threading.current_thread()`: under eventlet it is never the main thread.
        with contextlib.suppress(ValueError):  # not the main thread
            self._previous_wakeup_fd = signal.set_wakeup_fd(self._writer.fileno(), warn_on_full_buffer=False)
            self._previous_handlers = {number: _handler_to_restore(number) for number in self._signals}
            _active_queues.append(self)
            for number in self._previous_handlers:
                signal.signal(number, lambda number, _frame: self.put(number))
        return self

    def __exit__(self, *_: object) -> None:
        if self in _active_queues:
            _active_queues.remove(self)
            self._restore()
        self._reader.close()
        self._writer.close()

    def _restore(self) -> None:
        for number, handler in self._previous_handlers.items():
            signal.signal(number, handler)
        if self._previous_wakeup_fd is not None:
            signal.set_wakeup_fd(self._previous_wakeup_fd)


class StopRequest:
    """The signal that began a graceful shutdown. A second signal ends that shutdown, unless it is a duplicate.

    One stop can arrive twice: systemd sends its own SIGTERM right after an `ExecStop=/bin/kill`, and sends it both to
    us and to `uv run`, which forwards it. So the same signal within `DUPLICATE_SIGNAL_SECONDS` counts once. Ctrl-C
    always counts, because a user who presses it twice does not want to wait.

    Create it just before reading further signals, or a duplicate that has waited in the queue would seem late.

    Args:
        number: the signal, or None if something else began the shutdown.
    """

    def __init__(self, number: int | None) -> None:
        self._number = number
        self._duplicates_until = uptime() + DUPLICATE_SIGNAL_SECONDS

    def is_duplicate(self, number: int) -> bool:
        """Return whether a signal that has just arrived belongs to this request."""
        return number == self._number and number != signal.SIGINT and uptime() <= self._duplicates_until


def _handler_to_restore(number: int) -> Any:
    """Return the signal's present handler, or one with the same effect."""
    handler = signal.getsignal(number) or signal.SIG_DFL  # None: it was not installed from Python
    if handler is signal.SIG_DFL and number == getattr(signal, "SIGCHLD", None):
        # A child exits just before the block ends. If the thread that gets this signal is slow to report it, and
        # Python then finds no function to call, it prints "Signal 17 ignored due to race condition".
        return lambda _number, _frame: None
    return handler


def _restore_after_fork() -> None:
    """Restore the previous handlers in a forked child.

    Otherwise signals would go to the inherited queue, which no code in the child reads, and could not terminate it.
    """
    while _active_queues:
        _active_queues.pop()._restore()


def _handled_signals() -> set[int]:
    return {number for active in _active_queues for number in active._signals}


restore_in_children(_handled_signals, _restore_after_fork)
