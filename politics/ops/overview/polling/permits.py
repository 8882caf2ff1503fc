"""Explains a name that has no record because it may be a semaphore's, whose permits are `NAME/0`, `NAME/1` and so on.

The store cannot tell a permit from a lock such as `order/7`. So this only adds a hint, and never changes a verdict.
"""

import contextlib

from election import StoreUnavailable
from election.record import State, shorten_name
from politics.health.divided_work import read_or_none
from politics.health.status import JobKind, read_status
from politics.ops.overview.polling.snapshot import PollCache

PERMIT_PROBES = 16
"""How many names to try. A semaphore takes its permits in random order, so the first may never have been used."""


def possible_permits(name: str) -> list[str]:
    """Return the leases that `permit_hint` reads, so that a caller can fetch them for several names together."""
    return [shorten_name(f"{name}/{number}") for number in range(PERMIT_PROBES)]


def permit_hint(snapshot: PollCache, name: str) -> str:
    """Return a sentence without a full stop that names a lock `name/N`, preferably a held one. "" if there is none."""
    leases = possible_permits(name)
    snapshot.fetch(leases)
    held = []
    free = []
    for lease in leases:
        with contextlib.suppress(StoreUnavailable):  # the other servers of a list may still respond
            record = read_or_none(snapshot.look, lease)
            if record is None or read_status(lease, record, snapshot.now, snapshot.now).kind is not JobKind.LOCK:
                continue
            if record.state is State.HELD:
                held.append(lease)
            else:
                free.append(lease)
    found = held or free
    if not found:
        return ""
    return f"If it is a semaphore, each permit has its own lease, such as {found[0]!r}"
