"""Knows which loans a borrower holds itself, so that a wait for one of those devices can be logged.

They are the loans of its own thread or asyncio task, and of enclosing `politics borrow` commands. This only
decides a warning, never who gets a device.
"""

import asyncio
import contextlib
import json
import os
import threading
import weakref
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import Any

from discovery.registry.offer import Offer, Provider
from discovery.remote.cancellation import Wakeup
from election.runtime.forks import ProcessLocal

LOANS_VARIABLE = "POLITICS_LOANS"
"""The loans of enclosing `politics borrow` commands, innermost first, as JSON: `[[APP, NAME, SELECTORS, ADDRESS]]`."""


@dataclass(frozen=True)
class BorrowerIdentity:
    """The thread that enters a loan, and its asyncio task if it runs one."""

    thread: threading.Thread
    task: weakref.ref[asyncio.Task[Any]] | None
    """Weak, because a task that the application has dropped returns its loans when it is collected."""

    @classmethod
    def current(cls) -> BorrowerIdentity:
        """Return the caller."""
        try:
            task = asyncio.current_task()
        except RuntimeError:  # no event loop is running
            task = None
        return cls(threading.current_thread(), None if task is None else weakref.ref(task))

    def waits_for(self, other: BorrowerIdentity) -> bool:
        """Return whether this borrower cannot continue while `other` waits. A thread waits for its tasks."""
        return self.thread is other.thread and self.task in (None, other.task)


class LoanEntry(Wakeup):
    """One attempt to enter a `Loan`: the event that wakes or cancels its wait, and who makes the attempt."""

    def __init__(self, borrower: BorrowerIdentity) -> None:
        super().__init__()
        self.borrower = borrower


_held = ProcessLocal(dict[LoanEntry, Provider])  # each dict operation is atomic, so there is no lock


@contextlib.contextmanager
def holding(entry: LoanEntry, device: Provider) -> Iterator[None]:
    """Record that an entry's borrower holds a device during the block."""
    held = _held.get()
    held[entry] = device
    try:
        yield
    finally:
        del held[entry]


def enclosing_loans() -> list[Any]:
    """Return the list in `LOANS_VARIABLE`. Its items are not validated."""
    with contextlib.suppress(ValueError, TypeError):
        return list(json.loads(os.environ.get(LOANS_VARIABLE, "[]")))
    return []


def explain_own_loan(borrower: BorrowerIdentity, offers: Sequence[Offer]) -> str:
    """Return who holds one of `offers` on the borrower's side, and what to do. It is empty if nobody does."""
    for entry, held in _held.get().copy().items():
        is_wanted = any((offer.service, offer.device) == (held.service, held.device) for offer in offers)
        if is_wanted and entry.borrower.waits_for(borrower):
            holder = "thread" if entry.borrower.task is None else "task"
            # A pool's thread may have entered that loan for another request, so this call need not be inside it.
            return f"this {holder} has already borrowed it. If this call is inside that loan's block, reuse that loan"
    for loan in enclosing_loans():
        for offer in offers:
            device = [offer.service.app, offer.service.service, dict(offer.selectors)]
            if isinstance(loan, list) and loan[:3] == device:
                return (
                    "an enclosing `politics borrow` has already borrowed it. Unless you need a second device, "
                    "use $POLITICS_SERVICE or `politics lookup` instead of borrowing again"
                )
    return ""
