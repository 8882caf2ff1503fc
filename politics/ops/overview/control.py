"""Orders of operators to a group: pause, go on, run at once.

They are in the record of the group, and each leader carries them on. They take the lease from nobody. They are lost
only if the store loses the record together with its holder. A pause survives even that while any worker remembers it.
"""

import difflib
import math
import shlex
import time
from collections.abc import Mapping
from typing import Any

from election import ElectionError, Register, StoreUnavailable
from election.cell import write_orders
from election.record import RETIRED, Record, State
from politics.sharing.feeds.failure_store import is_failure_record
from politics.worker.agenda import PAUSED
from politics.worker.cron.ticks import read_note
from politics.worker.slots import read_note as read_slot


class NoOrder(ElectionError):
    """The group cannot be given an order; the message says why, and what to do."""


def give_orders(
    register: Register, group: str, orders: Mapping[str, Any], *, scheduled: bool = False
) -> Mapping[str, Any]:
    """Change the orders of a group, and return the earlier ones.

    Args:
        register: the store.
        group: the name of the group.
        orders: the orders to change. None takes one back.
        scheduled: refuse a group that has no schedule.

    Raises:
        NoOrder: there is no record, or it is not that of a worker, or the group has no schedule, or the store did not
            answer after the order was sent. The message says which.
    """
    before: Mapping[str, Any] | None = None

    def change(record: Record) -> Mapping[str, Any]:
        nonlocal before
        other = read_slot(record.note, 0.0, math.inf)
        if record.state is State.HELD and read_note(record.note) is None and not other:
            raise NoOrder(f"{record} holds {group!r} and is no worker, so there is nothing that could heed the order")
        if record.state is State.OPEN and read_note(record.note) is None and not other and any(orders.values()):
            raise NoOrder(
                f"{group!r} is a lock, as of a line of cron, which no order changes. Hold it for as long as nothing is "
                f"to run: politics lock {shlex.quote(group)} -- sleep 1d"
            )
        if scheduled and record.state is State.VACANT and not record.note:
            raise NoOrder(
                f"nobody has led {group!r} yet, since its store is new or has lost its record: try again in "
                f"{record.ttl:g} s"
            )
        if scheduled and read_note(record.note) is None:
            raise NoOrder(
                f"{group!r} has no schedule: its workers run every iteration_length, which no order changes"
                if other
                else f"the record of {group!r} tells of no schedule: either its workers have none, or nobody has led "
                "yet; see `politics status`"
            )
        before = record.orders
        ordered = {name: order for name, order in {**before, **orders}.items() if order is not None}
        if PAUSED in orders and record.state is State.VACANT:
            ordered.setdefault(PAUSED, False)  # or a worker that remembers the pause would restore it
        if orders.get(PAUSED):  # since when, in seconds since 1970: released versions take any such number for a yes
            ordered[PAUSED] = before.get(PAUSED) or round(time.time())
        return ordered

    try:
        record = write_orders(register, group, change)
    except StoreUnavailable as exc:
        if before is None:
            raise
        raise NoOrder(
            f"{exc}; the order may have been written before: `politics status` shows what became of it"
        ) from exc
    if record is None or before is None:
        otherwise = (
            "start a worker of it, or name its store. A job of a Scheduler has the name of both, as in shop/bill"
        )
        raise NoOrder(f"there is no record of {group!r} in this store{meant(register, group) or f': {otherwise}'}")
    return before


def retire(register: Register, group: str, fence: int) -> None:
    """Hide a group from monitoring until a leader with a later fence than `fence` is elected."""
    write_orders(register, group, lambda record: {**record.orders, RETIRED: fence})


def meant(register: Register, group: str) -> str:
    """Return a question that names a group like this one, which the store does not know; "" if there is none."""
    try:
        names = [
            name for name in register.names() or () if not (is_failure_record(name) or name.startswith(f"{group}/"))
        ]
    except StoreUnavailable:
        return ""
    jobs = [name for name in names if name.endswith(f"/{group}")]  # that of a Scheduler was left out
    near = jobs or difflib.get_close_matches(group, names, n=1, cutoff=0.8)
    return f": did you mean {near[0]!r}?" if near else ""
