"""The simulated store and each process's connection to it. They model the guarantees of the real adapters."""

import itertools
import random
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field
from typing import Any

from election import StoreUnavailable
from election.register import Cell, Register, Swap
from tests.simulation.threads import Process

TTL, DRIFT, TIMEOUT = 1.0, 0.01, 0.5


@dataclass
class Store:
    """One memcached server: its cells, and whether it has restarted or lost data."""

    cells: dict[str, tuple[bytes, int]] = field(default_factory=dict)
    cas: Iterator[int] = field(default_factory=lambda: itertools.count(1))
    incarnation: int = 0
    started: float = -100.0
    lossy: bool = False
    down_until: float = 0.0
    losses: int = 0
    generation: str = ""
    """The current generation, or "" for a store that is never restored from a backup."""
    landed: Callable[[str, bytes | None, bytes], None] = lambda _name, _before, _data: None
    """Called after each successful write with the cell's name, its old data and its new data."""

    def swap(self, name: str, data: bytes, expected: int | None) -> int | None:
        """Apply a compare-and-swap as the request reaches the server."""
        cell = self.cells.get(name)
        if expected != (cell[1] if cell else None):
            return None
        self.cells[name] = (data, next(self.cas))
        self.landed(name, cell[0] if cell else None, data)
        return self.cells[name][1]

    def lose(self, kind: str, now: float, rng: random.Random) -> None:
        """Lose one cell if `kind` is "evict", or else all cells."""
        for name in [rng.choice(list(self.cells))] if kind == "evict" and self.cells else list(self.cells):
            del self.cells[name]
        self.losses += 1
        if kind == "restart":
            self.incarnation, self.started, self.lossy, self.cas = self.incarnation + 1, now, False, itertools.count(1)
        else:
            self.lossy = True

    def restore(self, cells: dict[str, tuple[bytes, int]], generation: str, now: float) -> None:
        """Restore a backup. The version counter is rolled back too."""
        self.cells, self.generation = dict(cells), generation
        self.losses += 1
        self.incarnation, self.started, self.lossy = self.incarnation + 1, now, False
        self.cas = itertools.count(max((version for _, version in cells.values()), default=0) + 1)


class DirectRegister(Register):
    """A register with direct access to the store, without latency or faults. It models an operator."""

    def __init__(self, store: Store) -> None:
        self.store = store

    def shard(self, name: str) -> "DirectRegister":
        return self

    def read(self, name: str) -> Cell | None:
        found = self.store.cells.get(name)
        return Cell(*found) if found else None

    def swap(self, name: str, data: bytes, expected: int | None) -> int | None:
        return self.store.swap(name, data, expected)

    def generation(self, version: int) -> str:
        return self.store.generation


Tag = int | str
"""A version's tag: the store's generation if it has one, or else the connection's number."""


class Link(Register):
    """A register that models one process's connection to the store."""

    connections = itertools.count(1)

    def __init__(self, process: Process) -> None:
        self.world, self.process = process.world, process
        self.incarnation, self.store = -1, self.world.stores[0]
        self.tag: Tag = 0

    def shard(self, name: str) -> "Link":
        return self

    def close(self) -> None:
        self.incarnation = -1

    def identity(self) -> str:
        return "simulated"

    def read(self, name: str) -> Cell | None:
        found = self._request(lambda store: store.cells.get(name))
        return Cell(found[0], (self.tag, found[1])) if found else None

    def swap(self, name: str, data: bytes, expected: tuple[Tag, int] | None) -> tuple[Tag, int] | None:
        self._connect()
        if expected and not self.world.comparable(expected[0], self.tag):
            return None
        checked = self.incarnation
        got = self._request(lambda store: self._apply(store, Swap(name, data, expected), checked))
        return (self.tag, got) if got else None

    def _apply(self, store: Store, swap: Swap, checked: int) -> int | None:
        """Apply a swap whose version was `checked` against that incarnation. `_request` may have reconnected since."""
        if swap.expected is None:
            return store.swap(swap.name, swap.data, None)
        tag, version = swap.expected
        if store.incarnation != checked and not self.world.comparable(tag, self.tag):
            return None
        return store.swap(swap.name, swap.data, version)

    def version(self, name: str) -> tuple[Tag, int] | None:
        return self.versions([name])[0]

    def versions(self, names: Sequence[str]) -> list[tuple[Tag, int] | None]:
        self.world.version_polls += 1
        self.world.sweeps += len(names) > 1
        cells = self._request(lambda store: [store.cells.get(name) for name in names])
        return [(self.tag, cell[1]) if cell else None for cell in cells]

    def generation(self, version: tuple[Tag, int]) -> str:
        return version[0] if isinstance(version[0], str) else ""

    def swap_many(self, swaps: Sequence[Swap]) -> list[Any]:
        """Send the swaps in one request. If a swap or its response is lost, so are all later ones."""
        self._connect()
        known = [s.expected is None or self.world.comparable(s.expected[0], self.tag) for s in swaps]
        sent = [swap for swap, comparable in zip(swaps, known, strict=True) if comparable]
        checked = self.incarnation
        self.world.batches += len(sent) > 1
        cut = len(sent) if self.world.rng.random() < 0.8 else self.world.rng.randrange(len(sent) + 1)

        def work(store: Store) -> list[int | None]:
            lands = len(sent) if cut % 2 else cut  # the remaining swaps are lost, or only their responses
            return [self._apply(store, swap, checked) for swap in sent[:lands]][:cut]

        try:
            responses = list(self._request(work)) if sent else []
        except StoreUnavailable as exc:
            responses, error = [], exc
        else:
            error = StoreUnavailable("simulated: connection lost during the batch")
        if len(responses) < len(sent):
            self.incarnation = -1
        remaining = iter(responses)
        outcomes: list[Any] = []
        for comparable in known:
            got = next(remaining, error) if comparable else None
            outcomes.append((self.tag, got) if isinstance(got, int) else got)
        first = next((n for n, got in enumerate(outcomes) if got is error), len(outcomes))
        return outcomes[:first] + [error] * (len(outcomes) - first)

    def remembers(self, seconds: float) -> bool:
        return bool(
            self._request(
                lambda store: not store.lossy and self.world.now - store.started > seconds * (1 + DRIFT) + 0.1
            )
        )

    def _connect(self) -> None:
        stale = self.store.generation and self.incarnation != self.store.incarnation
        # The client may notice a closed connection before sending, or only when the request fails.
        if self.incarnation < 0 or (stale and self.world.rng.random() < 0.5):
            self.store = self.home()
            self.incarnation = self.store.incarnation
            self.tag = self.store.generation or next(Link.connections)

    def home(self) -> Store:
        """Return the one server that stores the lease (rule 9)."""
        return self.world.stores[0]

    def _request(self, work: Callable[[Store], Any]) -> Any:
        """Send a request and wait for the response. A request that times out may still be applied later."""
        self._connect()
        world, thread, incarnation = self.world, self.world.current_thread(), self.incarnation
        store = self.store
        ticket = thread.waiting

        def land() -> None:
            if world.now < self.process.cut_until or world.now < store.down_until:
                # The sender's kernel keeps retransmitting, even after the socket is closed.
                if world.rng.random() < 0.5:
                    world.after(max(self.process.cut_until, store.down_until) - world.now + 0.01, land)
            elif incarnation != store.incarnation:
                world.after(world.latency(), thread.resume, ticket, ConnectionResetError)
            else:
                value = work(store)
                if world.now < world.twice_until:
                    again = world.rng.choice([0.01, 0.5, 2.0]) * world.rng.random() * TTL
                    world.after(again, lambda: work(store) if incarnation == store.incarnation else None)
                self._send_response(lambda: thread.resume(ticket, (value,)))

        if not world.lost():
            world.after(world.latency(), land)
        world.after(TIMEOUT, thread.resume, ticket, TimeoutError)
        got = thread.suspend()
        if isinstance(got, tuple):
            return got[0]
        self.incarnation = -1
        raise StoreUnavailable(f"simulated: {got}")

    def _send_response(self, deliver: Callable[[], object]) -> None:
        """Call `deliver` when the response arrives, unless it is lost on the way."""
        world, process = self.world, self.process

        def arrive() -> None:
            if world.now >= process.cut_until:
                deliver()

        def arrive_then_cut(seconds: float) -> None:
            arrive()
            process.cut_until = max(process.cut_until, world.now + seconds)

        if process.cut_after_response:
            world.after(world.rng.uniform(0.2, 0.45), arrive_then_cut, process.cut_after_response)
            process.cut_after_response = 0.0
        elif not world.lost():
            world.after(world.latency(), arrive)
