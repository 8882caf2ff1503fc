"""`SignalQueue`: wait on the main thread for signals, and for wake-ups by other threads."""

import contextlib
import math
import queue
import signal
import socket
from typing import Any

from election.clock import uptime
from election.runtime.forks import call_after_fork

_inside: list["SignalQueue"] = []
"""The queues that handle signals now, in the order in which their blocks began."""


class SignalQueue:
    """A queue of numbers: the signals that arrive, and the numbers that you `put` in. Use it as a context manager.

        with SignalQueue(signal.SIGTERM, signal.SIGINT) as signals:
            number = signals.get(timeout=10.0)

    The queue handles these signals until the end of the block, and then restores the handlers that there were. This
    works on the main thread only. On another thread the queue gets no signals, but you can use `put`. In a forked child
    the handlers are those of before the block.

    The kernel may deliver a signal to any thread. The interpreter runs the handler on the main thread, but does not
    wake that thread up. So `get` waits on a socket to which the interpreter writes when a signal arrives
    (`signal.set_wakeup_fd`).

    If you wait for SIGTERM, the queue also gets what a closed terminal sends: SIGHUP, unless the program handles it, or
    ignores it as under nohup(1). Windows has no SIGTERM. It has SIGBREAK: a closed window, Ctrl-Break, or a request of
    another process to end.
    """

    def __init__(self, *signals: int) -> None:
        self._signals = {*signals}
        if signal.SIGTERM in signals:
            closed = [getattr(signal, name) for name in ("SIGHUP", "SIGBREAK") if hasattr(signal, name)]
            self._signals.update(number for number in closed if signal.getsignal(number) is signal.SIG_DFL)
        self._numbers: queue.SimpleQueue[int] = queue.SimpleQueue()  # the only queue whose `put` a handler may call
        self._reader, self._writer = socket.socketpair()
        self._writer.setblocking(False)
        self._earlier: dict[int, Any] = {}
        self._earlier_fd: int | None = None

    def put(self, number: int) -> None:
        """Add a number, and wake up the thread that waits. You can call this from any thread, also after the block."""
        self._numbers.put(number)
        with contextlib.suppress(OSError):  # the socket is full, so the thread wakes up anyway, or is closed
            self._writer.send(b"!")

    def get(self, timeout: float = math.inf) -> int:
        """Return the next number, in the order of arrival.

        Args:
            timeout: the most seconds to wait.

        Raises:
            queue.Empty: no number came in time.
        """
        end = uptime() + timeout
        while True:
            with contextlib.suppress(queue.Empty):
                return self._numbers.get_nowait()
            remaining = end - uptime()
            if remaining <= 0:
                raise queue.Empty
            self._reader.settimeout(min(remaining, 3600.0))
            with contextlib.suppress(TimeoutError):
                self._reader.recv(4096)

    def __enter__(self) -> "SignalQueue":
        # `threading.current_thread()` would not do: in a program that eventlet has patched it is never the main thread.
        with contextlib.suppress(ValueError):  # this is another thread
            self._earlier_fd = signal.set_wakeup_fd(self._writer.fileno(), warn_on_full_buffer=False)
            self._earlier = {n: signal.getsignal(n) or signal.SIG_DFL for n in self._signals}
            _inside.append(self)
            for number in self._earlier:
                signal.signal(number, lambda number, _frame: self.put(number))
        return self

    def __exit__(self, *_: object) -> None:
        if self in _inside:
            _inside.remove(self)
            self._restore()
        self._reader.close()
        self._writer.close()

    def _restore(self) -> None:
        for number, handler in self._earlier.items():
            signal.signal(number, handler)
        if self._earlier_fd is not None:
            signal.set_wakeup_fd(self._earlier_fd)


def _in_child() -> None:
    """Restore the handlers in a forked child, at once.

    A Python handler runs only after a call such as `time.sleep` has returned, so nobody could end a child that sleeps.
    """
    while _inside:
        _inside.pop()._restore()


call_after_fork(_in_child)
