"""Tracks the calls that run on a lendable object, so that different borrowers' calls never overlap.

| What runs | Until it returns |
|---|---|
| a borrower's method, or a read of its generator | the loan is not passed on |
| a method called outside any loan, or what an earlier loan's generator starts late | the borrower's calls wait |

A generator that was opened outside any loan is not tracked, because a subscription may be silent for days.
"""

import threading
from collections.abc import Callable, Collection
from contextvars import ContextVar, Token
from dataclasses import dataclass, field

from discovery.errors import ServiceOnLoan


@dataclass(eq=False, slots=True)
class _Call:
    """A call, which is counted during a `with` block. See `RunningCalls.running`."""

    calls: RunningCalls
    name: str
    client: object
    holds_loan: bool
    _token: Token[_Call | None] = field(init=False)

    def __enter__(self) -> None:
        with self.calls._lock:
            self.calls._calls.append(self)
        self._token = _current.set(self)

    def __exit__(self, *exc: object) -> None:
        _current.reset(self._token)
        self.calls._discard(self)


_current = ContextVar[_Call | None]("discovery_running_call", default=None)


class RunningCalls:
    """The running calls of one object. Thread-safe.

    A `client` is a token that is the same for consecutive loans of one borrower, and None outside any loan.

    Attributes:
        object_ids: the regular IDs under which the object has been registered.
        wait_seconds: how long a call of the current loan waits for the calls of others.
    """

    def __init__(self) -> None:
        self.object_ids = set[str]()
        self.wait_seconds = 0.0
        self._calls = list[_Call]()  # oldest first
        self._lock = threading.RLock()
        self._changed = threading.Condition(self._lock)
        self._awaited: tuple[object, Callable[[], None]] | None = None  # the arguments of `notify_when_done`

    def running(self, name: str, client: object, *, holds_loan: bool = True) -> _Call:
        """Count a call of the method `name` during a `with` block. `notify_when_done` waits for it if it `holds_loan`.

        Check inside the block that the caller may still use the object. If its right ends after that check, the call
        has already been counted.
        """
        return _Call(self, name, client, holds_loan)

    def method_of(self, client: object) -> str:
        """Return the name of the oldest method that holds a client's loan, or an empty string."""
        with self._lock:
            return next((call.name for call in self._calls if call.client is client and call.holds_loan), "")

    def notify_when_done(self, client: object, callback: Callable[[], None]) -> bool:
        """Have `callback` called, without any lock, once no call holds a client's loan. Return False if none does."""
        with self._lock:
            if not self.method_of(client):
                return False
            self._awaited = client, callback
            return True

    def wait_for_others(self, client: object) -> bool:
        """Block until only this client's calls run, and return whether it had to wait.

        Raises:
            ServiceOnLoan: another call still runs after `wait_seconds`.
        """

        def others() -> list[str]:
            return [call.name for call in self._calls if call.client is not client]

        with self._lock:
            if not others():
                return False
            if self._changed.wait_for(lambda: not others(), self.wait_seconds):
                return True
            raise ServiceOnLoan(
                f"This call has not run, because {others()[0]}() is still running for a caller from before the loan. "
                f"To wait for longer than {self.wait_seconds:g} s, pass a larger ttl= to borrow()"
            )

    def _discard(self, call: _Call) -> None:
        """Stop counting a call. Idempotent."""
        with self._lock:
            if call in self._calls:
                self._calls.remove(call)
            self._changed.notify_all()
            if self._awaited is None:
                return
            client, callback = self._awaited
            if self.method_of(client):
                return
            self._awaited = None
        callback()


def note_borrowing(object_ids: Collection[str]) -> None:
    """Stop counting the served method that runs this code, if it asks to borrow its own object.

    It would otherwise wait for itself.
    """
    call = _current.get()
    if call is not None and not call.calls.object_ids.isdisjoint(object_ids):
        call.calls._discard(call)
