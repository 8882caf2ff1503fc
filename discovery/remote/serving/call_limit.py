"""Limits how many calls of one service run, and how many wait. See `max_calls` of `Registry.register`.

A semaphore would not do: it keeps no order, and a waiter could not leave when its caller disconnects.

Each registration has its own limit, so calls that still run under an earlier one do not count. A waiting call raises
`ServiceOnLoan` if another client has borrowed the service by the time that its turn comes.
"""

import contextlib
import threading
from collections import deque
from collections.abc import Iterator
from math import inf


class Ticket:
    """One call's place in the queue of a `CallLimit`."""

    def __init__(self) -> None:
        self.is_admitted = False
        self.is_rejected = False  # the queue was full, so the call has no place in it
        self._woken = threading.Event()

    def wait(self) -> None:
        """Block until the call is admitted, or `wake` is called for another reason."""
        self._woken.wait()
        self._woken.clear()

    def wake(self) -> None:
        """End the current or next `wait`, from any thread."""
        self._woken.set()


class CallLimit:
    """Admits up to `max_calls` concurrent calls, in order of arrival. Thread-safe.

    Args:
        service: the service's name, for messages.
        max_calls: the most calls that run.
        max_waiting: the most calls that wait, or None for no limit.
    """

    def __init__(self, service: str, max_calls: int, max_waiting: int | None) -> None:
        self.service = service
        self.max_calls = max_calls
        self.max_waiting = inf if max_waiting is None else max_waiting
        self._free_places: float = max_calls
        self._waiting = deque[Ticket]()
        self._lock = threading.Lock()

    @contextlib.contextmanager
    def ticket(self, *, may_reject: bool) -> Iterator[Ticket]:
        """Join the queue, without blocking. The end of the block frees the call's place, or leaves the queue.

        With `may_reject`, a call that finds the queue full gets a rejected ticket instead.
        """
        ticket = Ticket()
        with self._lock:
            is_full = self._free_places <= 0 and len(self._waiting) >= self.max_waiting
            if is_full and may_reject:
                ticket.is_rejected = True
            else:
                self._waiting.append(ticket)
                self._admit()
        try:
            yield ticket
        finally:
            with self._lock:
                if ticket.is_admitted:
                    self._free_places += 1
                    self._admit()
                elif not ticket.is_rejected:
                    self._waiting.remove(ticket)

    def lift(self) -> None:
        """Admit every call, so that each finds out that the service has been withdrawn."""
        with self._lock:
            self._free_places = inf
            self._admit()

    def _admit(self) -> None:
        """Fill the free places. The caller holds the lock."""
        while self._waiting and self._free_places > 0:
            self._free_places -= 1
            ticket = self._waiting.popleft()
            ticket.is_admitted = True
            ticket.wake()
