"""Reads and updates many leases in batches, for reports and operator commands. No election uses it."""

import contextlib
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import replace
from typing import Any, NamedTuple

from election.cell import decode_for_report
from election.errors import BadPolicy, BadRecord, StoreUnavailable
from election.record import Record, check_name, decode
from election.register import Cell, Register, Swap


def group_by_server(register: Register, names: Iterable[str]) -> list[tuple[Register, list[str]]]:
    """Return each server that holds some of these leases, with their names. Duplicates are dropped."""
    servers: dict[int, tuple[Register, list[str]]] = {}  # by `id`, because a custom store may be unhashable
    for name in dict.fromkeys(names):
        server = register.shard(name)
        if id(server) not in servers:
            servers[id(server)] = (server, [])
        _, its_names = servers[id(server)]
        its_names.append(name)
    return list(servers.values())


def read_many(server: Register, keys: Sequence[str]) -> list[Cell | None]:
    """Like `server.read_many`, but never bypass the `read` of an application's wrapper or subclass."""
    if _has_batch_method(server, "read"):
        return server.read_many(keys)
    return [server.read(key) for key in keys]


def swap_many(server: Register, swaps: Sequence[Swap]) -> list[Any | StoreUnavailable | None]:
    """Like `server.swap_many`, but never bypass the `swap` of an application's wrapper or subclass."""
    if swaps and _has_batch_method(server, "swap"):  # a driver may reject an empty batch
        return server.swap_many(swaps)
    return Register.swap_many(server, swaps)


def _has_batch_method(server: Register, method: str) -> bool:
    """Return whether the server's class has a `METHOD_many` that stands for its `METHOD`.

    An application's `read` or `swap` may change names or data. A batch method would skip that if it came from a base
    class or from `__getattr__`.
    """
    for cls in type(server).__mro__:
        is_built_in = cls.__module__.startswith("election.stores.")
        if is_built_in or f"{method}_many" in vars(cls):
            return True
        if method in vars(cls):
            return False
    return False


def read_cells(register: Register, names: Iterable[str], key: Callable[[str], str] | None = None) -> dict[str, Cell]:
    """Return the cell of each lease that has one. With `key`, read the cell `key(name)` on the lease's server instead.

    Raises:
        StoreUnavailable: the store is unreachable.
    """
    found = {}
    for server, its_names in group_by_server(register, names):
        keys = [key(name) for name in its_names] if key else its_names
        for name, cell in zip(its_names, _read_with_fallback(server, keys), strict=True):
            if cell is not None:
                found[name] = cell
    return found


def _read_with_fallback(server: Register, keys: Sequence[str]) -> list[Cell | None]:
    """Read one by one if the batch fails. On a slow link, many large cells can take longer than the store's timeout."""
    try:
        return read_many(server, keys)
    except StoreUnavailable as exc:
        if exc.permanent or len(keys) == 1:
            raise
    return [server.read(key) for key in keys]


class RecordCache:
    """Reads each lease once. Call `fetch` with many names, and `look` then needs no request for them."""

    def __init__(self, register: Register) -> None:
        self._register = register
        self._cells: dict[str, Cell | None] = {}

    def fetch(self, names: Iterable[str]) -> None:
        """Read the uncached leases in batches.

        Raises:
            StoreUnavailable: the store is unreachable.
        """
        uncached = [check_name(name) for name in names if name not in self._cells]
        found = read_cells(self._register, uncached)
        self._cells |= {name: found.get(name) for name in uncached}

    def look(self, name: str) -> Record | None:
        """A cached equivalent of `election.look`."""
        self.fetch([name])
        cell = self._cells[name]
        if cell is None:
            return None
        return decode_for_report(self._register.shard(name), name, cell)


class SentOrders(NamedTuple):
    """The result of `try_write_orders`. Both fields map a lease's name to its record from before the write.

    Attributes:
        written: the writes that have landed.
        unconfirmed: the writes that failed with `StoreUnavailable`. They may have landed, or may land later.
    """

    written: dict[str, Record]
    unconfirmed: dict[str, Record]


def try_write_orders(
    register: Register, names: Iterable[str], change: Callable[[str, Record], Mapping[str, Any] | None]
) -> SentOrders:
    """Try once to replace the orders of many leases.

    For each lease that is not `written`, call `write_orders`, which retries a conflict and raises that lease's error.

    Args:
        register: the store.
        names: the leases.
        change: receives a lease's name and record, and returns its complete new orders, or None to skip it.

    Raises:
        StoreUnavailable: the leases could not be read. Nothing was written.
    """
    records = {}
    swaps = {}
    for name, cell in read_cells(register, names).items():
        with contextlib.suppress(BadRecord, BadPolicy):  # the record is unreadable, or cannot be encoded again
            records[name] = decode_for_report(register.shard(name), name, cell)
            orders = change(name, records[name])
            if orders is not None:
                # Change the record as it is stored, so that a restored one still counts as restored.
                data = replace(decode(name, cell.data), orders=orders).encode()
                swaps[name] = Swap(name, data, cell.version)

    sent = SentOrders(written={}, unconfirmed={})
    for server, its_names in group_by_server(register, swaps):
        answers = swap_many(server, [swaps[name] for name in its_names])
        for name, answer in zip(its_names, answers, strict=True):
            if isinstance(answer, StoreUnavailable):
                sent.unconfirmed[name] = records[name]
            elif answer is not None:
                sent.written[name] = records[name]
    return sent
