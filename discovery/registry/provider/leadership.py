"""Ties a registration to a term of leadership. `discovery` does not run elections, so any matching object will do."""

import threading
from collections.abc import Callable
from typing import Protocol, runtime_checkable

from election.clock import LostEvent


@runtime_checkable
class LeaderTerm(Protocol):
    """What a registry needs from a term, such as the `Term` of a worker or the `LeaseTerm` of a lock."""

    @property
    def fence(self) -> int: ...

    @property
    def lost(self) -> LostEvent: ...

    def remaining(self) -> float: ...

    def check(self) -> None: ...


def check_leadership(term: LeaderTerm | None, hostname: bool | str, url: str | None) -> None:
    """Validate the `term=` and `hostname=` of a registration. Raise `TypeError`, or `LeadershipLost` if it is over."""
    if hostname and (term is None or url is None):
        raise TypeError("hostname= needs term= and url=, because only one host may use the name at a time")
    if term is not None:
        if not isinstance(term, LeaderTerm):
            raise TypeError(f"term= must be a term, such as the argument of on_elected(), not {term!r:.100}")
        # A worker warns if its job catches the error of `check`, but this call is not the job's.
        check = getattr(term, "_check_for_library", term.check)
        check()


def when_lost(term: LeaderTerm, callback: Callable[[], object]) -> Callable[[], None]:
    """Call `callback` on a new thread once `term.lost` is set. Return a function that cancels this."""
    wake = threading.Event()
    cancelled = threading.Event()
    unsubscribe = term.lost.subscribe(wake.set)

    def watch() -> None:
        while not cancelled.is_set() and not term.lost.is_set():
            wake.wait(term.remaining())  # an expiring lease sends no notification
            wake.clear()
        unsubscribe()
        if not cancelled.is_set():
            callback()

    def cancel() -> None:
        cancelled.set()
        wake.set()

    threading.Thread(target=watch, name="registry term", daemon=True).start()
    return cancel
