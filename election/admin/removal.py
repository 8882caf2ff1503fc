"""Deletes the records of unused leases, which would otherwise accumulate in the store.

A record may be deleted as soon as its lease could be taken. contributing/proof.md explains why that is safe.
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
from election.register import Register
from election.rules import View

READ_BATCH_SIZE = 1000
"""How many records are read together. The wait for each of them counts from when its batch was received."""


class Removable(NamedTuple):
    """A record, and the time at which its lease becomes free if the record does not change."""

    name: str
    record: Record
    version: Any
    free_at: float


class PendingRemoval(NamedTuple):
    """A `Removable` without its record, for callers that keep very many."""

    name: str
    version: Any
    free_at: float


def find_removable(register: Register, names: Sequence[str], clock: Clock | None = None) -> Iterator[Removable]:
    """Yield the records of the named leases.

    Unreadable records and their replacements are skipped, because they do not reveal the previous holder's TTL.

    Raises:
        StoreUnavailable: the store is unreachable.
    """
    clock = clock or SystemClock()
    for start in range(0, len(names), READ_BATCH_SIZE):
        batch = names[start : start + READ_BATCH_SIZE]
        cells = register.read_many(batch)
        received = clock.now()
        for name, cell in zip(batch, cells, strict=True):
            if not cell:
                continue
            with contextlib.suppress(BadRecord):
                # Check the record as stored, because `decode_cell` also marks a restored one as forgotten.
                if not decode(name, cell.data).forgotten:
                    record = decode_cell(register, name, cell)
                    yield Removable(name, record, cell.version, free_at(record, received))


def free_at(record: Record, received: float, policy: LeasePolicy | None = None) -> float:
    """Return when the lease becomes free if the record, read at `received`, does not change."""
    return View().see(record, None, received).free_at(policy or LeasePolicy())


def remove(register: Register, found: Sequence[Removable | PendingRemoval], clock: Clock | None = None) -> int | None:
    """Wait until all of these leases are free, then delete the records that have not changed.

    Returns:
        The number of deleted records, or None if the store expires old records automatically.

    Raises:
        StoreUnavailable: the store is unreachable. Some records may have been deleted.
    """
    clock = clock or SystemClock()
    wait_seconds = max((entry.free_at for entry in found), default=0.0) - clock.now()
    if wait_seconds > 0:
        clock.wait(threading.Event(), wait_seconds)
    return register.remove([(entry.name, entry.version) for entry in found])
