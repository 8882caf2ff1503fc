"""Removes the records of leases that nobody uses any more. Otherwise each lock would leave one in its store for ever.

A record may be removed when its lease may be taken. docs/proof.md says why that is enough.
"""

import contextlib
import threading
from collections.abc import Iterator, Sequence
from typing import Any, NamedTuple

from election.cell import decode_cell
from election.clock import Clock, SystemClock
from election.errors import BadRecord
from election.lease import LeasePolicy
from election.record import Record, decode
from election.register import Register, with_default_methods
from election.rules import View

PART = 1000
"""How many records are read before we look at the clock."""


class Removable(NamedTuple):
    """A record that was found, and when its lease may be taken if it stays as it is, in seconds on the clock."""

    name: str
    record: Record
    version: Any
    free_at: float


def find_removable(register: Register, names: Sequence[str], clock: Clock | None = None) -> Iterator[Removable]:
    """Yield the records of all leases with these names.

    It leaves out those that nobody can read, and those that have replaced such a one: they do not say how long the
    lease of the old holder is.

    Raises:
        StoreUnavailable: the store did not answer.
    """
    clock = clock or SystemClock()
    for begin in range(0, len(names), PART):
        part = names[begin : begin + PART]
        cells = with_default_methods(register).read_many(part)
        received = clock.now()
        for name, cell in zip(part, cells, strict=True):
            if cell:
                with contextlib.suppress(BadRecord):
                    if not decode(name, cell.data).forgotten:
                        record = decode_cell(register, name, cell)
                        yield Removable(name, record, cell.version, free_at(record, received))


def free_at(record: Record, received: float, policy: LeasePolicy | None = None) -> float:
    """Return when the lease may be taken if its record, which was `received` then, does not change. Pure."""
    return View().see(record, None, received).free_at(policy or LeasePolicy())


def remove(register: Register, found: Sequence[Removable], clock: Clock | None = None) -> int | None:
    """Wait until all of these leases are free, and remove the records that have not changed. Return how many those are.

    Return None if nothing has to be removed from this store, since old records go by themselves.

    Raises:
        StoreUnavailable: the store did not answer. Some records may be gone.
    """
    clock = clock or SystemClock()
    left = max((each.free_at for each in found), default=0.0) - clock.now()
    if left > 0:
        clock.wait(threading.Event(), left)
    return with_default_methods(register).remove([(each.name, each.version) for each in found])
