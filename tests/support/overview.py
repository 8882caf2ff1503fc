"""Rows as the store and the network give them, for tests of what is made of them, and a store that is full of locks."""

import time
from collections.abc import Sequence
from dataclasses import replace
from typing import Any

from election import Register
from election.cell import LeaseCell
from election.record import State
from election.register import Swap

NOON = 1_800_000_000.0
"""A moment, in seconds since 1970."""


def row(group: str = "mailer", pid: int | None = 1, *, since: float = NOON, sign: float = NOON, **more: Any) -> Any:
    """A group that the process `pid` of `web` has led `since` then; its last sign of life was at `sign`.

    None: nobody has ever led it. `more` replaces and adds what there is to say.
    """
    members = [{"host": "web", "pid": pid or 9, "leads": bool(pid), "fence": None, "store": "memcached:a"}]
    known = {"group": group, "store": "memcached://a", "split": False, "elsewhere": False, "members": members}
    if pid is None:
        return known | {"state": "unknown", "leader": None} | more
    work = {"slot": 7, "work": "running", "paused": False}
    times = {"lease_left": 9.0, "renewed": 1.0, "written": sign, "ttl": 10.0, "ends": since + 60}
    held = {"state": "led", "leader": {"host": "web", "pid": pid}, "fence": round(since * 1000)}
    return known | held | work | times | more


def silent(group: str = "mailer") -> Any:
    """A group whose store does not answer."""
    return row(group, None, state="unreachable", trouble="memcached at a:11211 did not answer")


def leave_locks(register: Register, names: Sequence[str], held: float = 1.0, ago: float = 30 * 86400.0) -> None:
    """Leave the records of locks that somebody held for so many seconds, and gave back so many seconds `ago`."""
    versions: Sequence[Any] = [None] * len(names)
    for state in (State.VACANT, State.OPEN):  # the first one has no generation of the store to name
        swaps, ended = [], time.time() - ago
        for name, version in zip(names, versions, strict=True):
            fence = round(1000 * (ended - held))
            cell = LeaseCell(register, name)
            record = cell.record(fence, state, ttl=10.0, note={}, before=None, over=version)
            swaps.append(Swap(name, replace(record, at_ms=round(1000 * ended)).encode(), version))
        versions = register.swap_many(swaps)
    assert None not in versions
