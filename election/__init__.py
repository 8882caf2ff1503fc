"""Leases and leader election over any store that can compare and swap a small cell.

    register = open_register("memcached://10.0.0.5:11211")
    with Candidate(register, "billing").campaign() as term:
        while term.valid:
            bill_next(fence=term.fence)

**Promised**: of all candidates of one name, at most one has a `term.valid` that is true at any moment, and `term.fence`
is larger than in every earlier term. This holds whatever the network does, however long a process pauses, and also when
the store restarts, is flushed or evicts the record.

**Assumed**: clocks may show any time, but their rates differ by at most `LeasePolicy.drift` (1 %). All candidates of a
name use the same ttl, drift and store. Nobody else deletes or edits the cells. For `fence` to grow after a record was
lost, wall clocks must not be set back beyond the last election.

**Not promised**: that a process does nothing after its lease has ended. It may be paused after it has looked at `valid`
and before it acts. `fence` is for that case: the place where the effect lands refuses a smaller number (`FenceGuard`).

docs/leases.md says how to choose the times, and docs/proof.md why the promise holds.
"""

from typing import TYPE_CHECKING

from election import _compat
from election.runtime.lazy_imports import lazy_getattr as _lazy_getattr

if TYPE_CHECKING:
    from election.candidate import Candidate
    from election.cell import ask_to_resign, look
    from election.errors import (
        BadPolicy,
        BadStoreURL,
        ElectionError,
        LeadershipLost,
        NotElected,
        StaleFence,
        StoreUnavailable,
    )
    from election.events import Event
    from election.fence import FenceGuard
    from election.lease import LeasePolicy
    from election.locks import Lock, ReadWriteLock, Semaphore, exclusive
    from election.register import Register
    from election.stores import open_register
    from election.term import LeaseTerm

__all__ = [
    "BadPolicy",
    "BadStoreURL",
    "Candidate",
    "ElectionError",
    "Event",
    "FenceGuard",
    "LeadershipLost",
    "LeasePolicy",
    "LeaseTerm",
    "Lock",
    "NotElected",
    "ReadWriteLock",
    "Register",
    "Semaphore",
    "StaleFence",
    "StoreUnavailable",
    "ask_to_resign",
    "exclusive",
    "look",
    "open_register",
]

_HOMES = {
    "BadPolicy": "election.errors",
    "BadStoreURL": "election.errors",
    "Candidate": "election.candidate",
    "ElectionError": "election.errors",
    "Event": "election.events",
    "FenceGuard": "election.fence",
    "LeadershipLost": "election.errors",
    "LeasePolicy": "election.lease",
    "LeaseTerm": "election.term",
    "Lock": "election.locks",
    "NotElected": "election.errors",
    "ReadWriteLock": "election.locks",
    "Register": "election.register",
    "Semaphore": "election.locks",
    "StaleFence": "election.errors",
    "StoreUnavailable": "election.errors",
    "ask_to_resign": "election.cell",
    "exclusive": "election.locks",
    "look": "election.cell",
    "open_register": "election.stores",
}

if TYPE_CHECKING:
    from election._compat import names as _deprecated
    from election._compat.names import *  # noqa: F403

    __all__.extend(_deprecated.__all__)
else:
    __getattr__ = _lazy_getattr(__name__, _HOMES, renamed=_compat.RENAMED[__name__])


def __dir__() -> list[str]:
    return sorted({*globals(), *__all__})
