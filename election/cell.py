"""One lease's cell in a store, and everything that is written into it.

`LeaseCell` is the only place that builds the records of a candidate and posts its vacancies. A candidate and its terms
share one, and so count their writes together. The functions are for others than the holder: they look at a record, give
orders, ask the holder to hand over, and replace a record that nobody can read.

docs/design.md has the states of a cell, and docs/proof.md the rules by which they change.
"""

import contextlib
import itertools
import math
import os
import socket
import threading
import uuid
from collections.abc import Callable, Mapping
from dataclasses import replace
from typing import Any, TypeVar

from tenacity import retry_if_result

from election.clock import Clock, SystemClock, wall_ms
from election.errors import BadPolicy, BadRecord
from election.record import (
    Record,
    State,
    check_name,
    decode,
    find_fence,
    is_usable,
    orders_to_restore,
    reject_newer_format,
)
from election.register import Cell, Register, with_default_methods
from election.retries import retrying

T = TypeVar("T")


class LeaseCell:
    """The cell of the lease `name`, as one candidate reads and writes it.

    `id` is random. Together with the fence and the number of the write it names each record that this object writes. A
    forked child needs an object of its own.
    """

    def __init__(self, register: Register, name: str) -> None:
        self.register, self.name = register, name
        self.id = uuid.uuid4().hex
        self._writes = itertools.count(1)
        self._host, self._pid = socket.gethostname()[:64], os.getpid()
        self._standing: Mapping[str, Any] = {}

    def read(self) -> tuple[Record | None, Any]:
        """Return the record and its version; None and None if the cell is empty.

        Raises:
            StoreUnavailable: the store did not answer.
            BadRecord: the cell holds something that is not ours.
        """
        record, version = read_record(self.register, self.name)
        self._standing = orders_to_restore(self._standing, record)
        return record, version

    def restore_orders(self, record: Record, version: Any) -> bool:
        """Add the standing orders to a vacant record that lacks them. Return True if the cell must be read again.

        The key of the record does not change, so no candidate has to wait longer.

        Raises:
            StoreUnavailable: as for `swap`.
        """
        if record.state is not State.VACANT or self._standing.keys() <= record.orders.keys():
            return False
        with contextlib.suppress(BadPolicy):  # another writer has filled the record to the last byte
            self.swap(replace(record, orders={**self._standing, **record.orders}), version)
        return True

    def record(
        self,
        fence: int,
        state: State,
        *,
        ttl: float,
        note: Mapping[str, Any],
        before: Record | None,
        over: Any = None,
    ) -> Record:
        """Return a new record of this candidate, with a number of its own. This writes nothing.

        Args:
            fence: the number of the term.
            state: the state of the lease.
            ttl: the length of the lease in seconds.
            note: the holder's metadata.
            before: the record whose orders and unknown fields the new one carries on; None if there is none.
            over: the version that the record is to replace, None for an empty cell. The record names its generation.
        """
        return Record(
            fence=fence,
            holder=self.id,
            seq=next(self._writes),
            # Rounded up, so that no challenger takes the lease for shorter than its holder does.
            ttl_ms=math.ceil(ttl * 1000),
            state=state,
            host=self._host,
            pid=self._pid,
            at_ms=wall_ms(),
            note=note,
            orders=before.orders if before else {},
            unknown=before.unknown if before else {},
            store=self.generation(over),
        )

    def generation(self, version: Any) -> str:
        """Return the store's generation in which `version` was read or written; "" for None."""
        return "" if version is None else self.register.generation(version)

    def forgotten(self, fence: int, over: Any) -> Record:
        """Return the vacant record for a cell that nobody can read. This writes nothing.

        Its `ttl` means nothing, since nobody knows the ttl of the old record. Candidates wait for the longest ttl that
        they know (`View.free_at`).
        """
        vacant = self.record(fence, State.VACANT, ttl=0.001, note={}, before=None, over=over)
        return replace(vacant, forgotten=True)

    def rewriter(self, record: Record) -> Callable[[Mapping[str, Any]], bytes]:
        """Return a function that encodes this candidate's next record: like `record`, with the note that is passed.

        The function raises `BadPolicy` if the note is not JSON or is too long.
        """
        rewrite = replace(record, asked=False).rewriter()
        return lambda note: rewrite(next(self._writes), wall_ms(), note)

    def again(self, record: Record) -> Record:
        """Return a record of this candidate with a new number, and all else as it is."""
        return replace(record, seq=next(self._writes), at_ms=wall_ms())

    def swap(self, record: Record, expected: Any) -> Any | None:
        """Write `record` over the version `expected`; return the new version, or None if somebody else was first.

        Raises:
            StoreUnavailable: the store did not answer. The write may have landed, or may land later.
            BadPolicy: the note is not JSON or too long.
        """
        return self.register.swap(self.name, record.encode(), expected)

    def post_vacancy(
        self, fence: int, *, ttl: float, note: Mapping[str, Any], before: Record | None
    ) -> tuple[Record, Any] | None:
        """Fill the empty cell with a vacant record. Return that and its version, or None if somebody else was first.

        Nothing but vacant records is written into an empty cell. Such a write may land long after its sender has given
        up, and must then look neither like a leader nor like a free lease. It replaces no version, so it names no
        generation. It means the same in each: that the cell was empty when it landed.

        Raises:
            StoreUnavailable: as for `swap`.
        """
        vacant = self.record(fence, State.VACANT, ttl=ttl, note=note, before=before)
        vacant = replace(vacant, orders={**self._standing, **vacant.orders})
        version = self.swap(vacant, None)
        return None if version is None else (vacant, version)


def read_record(register: Register, name: str) -> tuple[Record | None, Any]:
    """Return the record in the cell `name` and its version; None and None if the cell is empty.

    A record that the store has brought back from another generation is returned as a vacancy: see `Record.found_in`.

    Raises:
        StoreUnavailable: the store did not answer.
        BadRecord: the cell holds something that is not ours.
    """
    cell = register.read(name)
    return (None, None) if cell is None else (decode_cell(register, name, cell), cell.version)


def decode_cell(register: Register, name: str, cell: Cell) -> Record:
    """Return the record in a cell that was read from `register`, as `read_record` does."""
    return decode(name, cell.data).found_in(register.generation(cell.version))


def forget(register: Register, name: str, *, newer: bool = False, clock: Clock | None = None) -> Record | None:
    """Replace a record that nobody can read by a vacant one, and return that; None if there is no such record.

    This ends nobody's lease. The holder whose record was damaged leads until its deadline, and writes its own record
    over the vacant one. All others wait for a whole lease from the moment when they first see the vacant record. They
    do so even if the store remembers, since the old record was not lost, but overwritten (rule 5).

    The new record has the fence of the old one if that can still be read, else 0. The next leader's fence is larger
    than this one and all others that the leader has seen, and not below its wall clock in milliseconds.

    Args:
        register: the store.
        name: the lease.
        newer: also replace a record that a newer version of this library has written.
        clock: for tests.

    Raises:
        StoreUnavailable: the store did not answer. The vacant record may have been written, or may still be.
        BadRecord: a newer version has written the record, and `newer` is false.
    """
    shard = with_default_methods(register.shard(check_name(name)))

    def replace_it() -> tuple[bool, Record | None]:
        cell = shard.read(name)
        if cell is None or is_usable(name, cell.data):
            return True, None
        if not newer:
            reject_newer_format(name, cell.data)
        vacant = LeaseCell(shard, name).forgotten(find_fence(cell.data, wall_ms()), cell.version)
        return shard.swap(name, vacant.encode(), cell.version) is not None, vacant

    return retry_until_settled(replace_it, clock)


def write_orders(
    register: Register,
    name: str,
    change: Callable[[Record], Mapping[str, Any]],
    *,
    clock: Clock | None = None,
) -> Record | None:
    """Write new orders into the record of `name`, and return the record that has them; None if there is no record.

    Each holder carries the orders on (`LeaseTerm.orders`). This ends nobody's lease: the rest of the record stays as it
    is.

    Args:
        register: the store.
        name: the lease.
        change: takes the record that is there, and returns all of its new orders: a small mapping that JSON can hold.
            What it raises is passed on.
        clock: for tests.

    Raises:
        StoreUnavailable, BadRecord: as for `look`. After the first the orders may have been written, or may still be.
    """

    def write(record: Record) -> Record:
        return replace(record, orders=change(record))

    return _rewrite(register, name, write, clock)


def look(register: Register, name: str) -> Record | None:
    """Return the record of the lease `name`, in any state; None if there is none.

    If the store has brought the record back from another generation, it is returned as a forgotten vacancy, and is
    `foreign`.

    Raises:
        StoreUnavailable: the store did not answer.
        BadRecord: the cell holds something that is not ours.
    """
    return read_record(with_default_methods(register.shard(check_name(name))), name)[0]


def ask_to_resign(register: Register, name: str, *, clock: Clock | None = None) -> Record | None:
    """Ask the leader of `name` to hand over, and return its record; None if nobody holds the lease.

    The request is a field of the record, and the leader finds it at its next look. This ends nobody's lease: a leader
    that ignores the request goes on leading, and a dead one is replaced no later than without it. If somebody else
    writes at the same moment, the request is written again after a short random pause.

    Args:
        register: the store.
        name: the lease.
        clock: for tests.

    Raises:
        StoreUnavailable, BadRecord: as for `look`.
    """

    def ask(record: Record) -> Record | None:
        return replace(record, asked=True) if record.state is State.HELD else None

    return _rewrite(register, name, ask, clock)


def _rewrite(
    register: Register, name: str, change: Callable[[Record], Record | None], clock: Clock | None
) -> Record | None:
    """Write the `orders` and `asked` of the record that `change` returns, and return that record.

    Return None if there is no record, or if `change` returns None. All other fields stay as they are in the cell. The
    key stays, so the holder still recognizes its record. The generation stays, so a record that was brought back still
    counts as one.

    Raises:
        BadRecord: the cell holds something else, or a record that could not be written again.
    """
    shard = with_default_methods(register.shard(check_name(name)))

    def attempt() -> tuple[bool, Record | None]:
        """Return whether it is settled, and with which record."""
        cell = shard.read(name)
        record = decode(name, cell.data) if cell else None
        changed = change(record.found_in(shard.generation(cell.version))) if cell and record else None
        if cell is None or record is None or changed is None:
            return True, None
        try:
            data = replace(record, asked=changed.asked, orders=changed.orders).encode()
        except BadPolicy as exc:
            raise BadRecord(f"the lease in the cell {name!r} could not be written again: {exc}") from exc
        return shard.swap(name, data, cell.version) is not None, changed

    return retry_until_settled(attempt, clock)


def retry_until_settled(work: Callable[[], tuple[bool, T]], clock: Clock | None) -> T:
    """Repeat `work` until it returns True with its result, and return that result.

    `work` returns False if somebody else wrote at the same moment. Between two tries is a short random pause.
    """
    again = retrying(
        clock or SystemClock(),
        first=0.005,
        longest=0.1,
        retry=retry_if_result(lambda outcome: not outcome[0]),
        wake=threading.Event(),
    )
    return again(work)[1]
