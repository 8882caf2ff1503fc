"""Batched, cached reads for one poll of a store."""

import math
from collections.abc import Callable, Iterable

from election import Register, StoreUnavailable
from election.admin.many_leases import group_by_server, read_many
from election.cell import decode_for_report
from election.clock import SystemClock, wall_ms
from election.record import Record, check_name
from election.register import Cell

BATCH_SIZE = 1000
"""Keys per batch. `responded_at` advances after each batch."""

clock = SystemClock()


class PollCache:
    """The reads of one poll. Each key is read once, and a server that has failed is not queried again."""

    def __init__(self, register: Register) -> None:
        self._register = register
        self.now = wall_ms() / 1000
        """The Unix time before the first read. After thousands of reads, healthy leases would look expired."""
        self.cells: dict[str, Cell | None] = {}
        """The keys that were read. A key without a cell is None, and one that could not be read is absent."""
        self._identities: dict[int, str] = {}
        self._errors: dict[int, str] = {}
        """The error of each failed server. Servers are keyed by `id`, because a custom register may be unhashable."""
        self.responded_at = -math.inf
        """When a server last responded, on `SystemClock`."""

    def fetch(self, names: Iterable[str], keys: Callable[[str], list[str]] = lambda name: [name]) -> None:
        """Read uncached keys in batches. An error is stored, and raised when an affected key is accessed.

        Args:
            names: The leases.
            keys: Returns the cells to read on a lease's server. By default, that is the lease itself.
        """
        uncached = [name for name in names if any(key not in self.cells for key in keys(name))]
        for server, its_names in group_by_server(self._register, uncached):
            if id(server) not in self._errors:
                its_keys = [key for name in its_names for key in keys(name) if key not in self.cells]
                try:
                    for begin in range(0, len(its_keys), BATCH_SIZE):
                        batch = its_keys[begin : begin + BATCH_SIZE]
                        self.cells |= zip(batch, read_many(server, batch), strict=True)
                        self.responded_at = clock.now()
                except StoreUnavailable as exc:
                    self._errors[id(server)] = str(exc)

    def look(self, name: str) -> Record | None:
        """A cached equivalent of `election.look`."""
        self.fetch([check_name(name)])
        server = self._register.shard(name)
        self._raise_if_failed(server)
        cell = self.cells[name]
        return decode_for_report(server, name, cell) if cell else None

    def identity(self, name: str) -> str:
        """Return the identity of the server that stores `name`."""
        server = self._register.shard(name)
        self._raise_if_failed(server)
        if id(server) not in self._identities:
            try:
                self._identities[id(server)] = server.identity()
            except StoreUnavailable as exc:
                self._errors[id(server)] = str(exc)
                raise
        return self._identities[id(server)]

    @property
    def error(self) -> str:
        """The first server error; empty if there was none."""
        return next(iter(self._errors.values()), "")

    def _raise_if_failed(self, server: Register) -> None:
        if error := self._errors.get(id(server)):
            raise StoreUnavailable(error)
