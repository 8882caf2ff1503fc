"""A world where a proxy keeps client connections open while the memcached behind it restarts.

The processes use the real memcached adapter over a model of a socket. Pipelined commands are applied one at a time, and
the server may restart between them. After a restart, cells get their old CAS IDs again, so stale versions match.
"""

import contextlib
import itertools
import random
from collections.abc import Iterator
from dataclasses import dataclass, field, replace
from typing import Any
from unittest.mock import patch

from pymemcache.client.base import Client

from election import request_queue
from election.register import store_identity
from election.stores.memcached import connection
from election.stores.memcached.access import ServerAccess
from election.stores.memcached.connection import IDENTITY_KEY, epoch_flags
from election.stores.memcached.protocol import CachedItem, format_item_response, key
from election.stores.memcached.register import MemcachedRegister
from election.stores.memcached.server_state import DATA_LOSS_STATS
from tests.simulation.breakages import Breakage
from tests.simulation.store import TIMEOUT, TTL, Store
from tests.simulation.threads import Process, Threading
from tests.simulation.world import Fault, World

PROXY_FAULTS = (
    *["hold swap"] * 3, *["restart"] * 3, "pause", "pause", "cut", "cut", "slow", "slow", "loss", "kill", "stop",
    "down", "evict",
)  # fmt: skip


@dataclass
class RestartingStore(Store):
    """A memcached that stores its identity in a cell.

    Other applications write to it too, so CAS IDs may jump by any amount. This model picks the worst case: a held
    record gets the ID that its cell had before the restart.
    """

    last: int = 0
    """The most recently issued CAS ID."""
    former: dict[str, int] = field(default_factory=dict)
    """The CAS ID of each cell before the restart."""

    def swap(self, name: str, data: bytes, expected: int | None) -> int | None:
        former = self.former.get(name, 0) if b'"state":"held"' in data else 0
        self.cas = itertools.count(max(former, self.last + 1))
        if version := super().swap(name, data, expected):
            self.last = version
        return version

    def lose(self, kind: str, now: float, rng: random.Random) -> None:
        if kind == "restart":
            self.last, self.former = 0, {name: version for name, (_, version) in self.cells.items()}
        super().lose(kind, now, rng)


class ProxyWorld(World):
    """A world where a server restart does not break connections."""

    def __init__(self, *args: Any, **options: Any) -> None:
        super().__init__(*args, **options)
        self.stores = [RestartingStore()]
        self.store: Any = self.stores[0]
        self.flags: dict[tuple[bytes, int], int] = {}
        self.strays = 0
        self.holding_back: set[Process] = set()
        """Processes whose next swap the proxy will hold back."""
        self.held_swaps: list[tuple[bytes, int, bytes]] = []
        """The held swaps, as (key, expected CAS ID, commands)."""

    @contextlib.contextmanager
    def _patched(self) -> Iterator[None]:
        with super()._patched(), patch.object(request_queue, "threading", Threading()):
            yield

    def link(self, process: Process) -> MemcachedRegister:  # type: ignore[override]
        with self.as_process(process):
            return Link(process)

    def inject(self, fault: Fault) -> None:
        """Handle `hold swap`: stop a leader, and delay its last write until the server has restarted."""
        if fault.kind != "hold swap":
            return super().inject(fault)
        self.holding_back.add(self.fault_target(fault)[0])
        self.after(TIMEOUT, self.lose, replace(fault, kind="restart"))
        return super().inject(replace(fault, kind="stop"))

    def serve(self, commands: bytes, process: Process | None = None) -> tuple[bytes, bytes] | None:
        """Execute the first command. Return its response and the remaining commands, or None if they are held back."""
        line, _, rest = commands.partition(b"\r\n")
        command, *words = line.split()
        if command == b"stats":
            counters = {
                **dict.fromkeys(DATA_LOSS_STATS, int(self.store.lossy)),
                b"uptime": int(self.now - self.store.started),
            }
            return b"".join(b"STAT %b %d\r\n" % entry for entry in counters.items()) + b"END\r\n", rest
        if command == b"gets":
            return b"".join(self.item(word) for word in words) + b"END\r\n", rest
        if command == b"cas" and process in self.holding_back:
            self.holding_back.discard(process)
            self.held_swaps.append((words[0], int(words[4]), commands))
            return None
        size = int(words[3])
        version = self.store.swap(name_of(words[0]), rest[:size], int(words[4]) if command == b"cas" else None)
        if version:
            for entry in [entry for entry in self.held_swaps if entry[:2] == (words[0], version)]:
                self.held_swaps.remove(entry)
                self.after(0.3 * TTL * self.rng.random(), self.serve, entry[2])
            flags = self.flags[words[0], version] = int(words[1])
            stray = words[0] != IDENTITY_KEY and flags not in (0, self.current_flags())
            self.strays += stray
            self.store.losses += stray  # the record that was there is lost
        return b"STORED\r\n" if version else b"NOT_STORED\r\n", rest[size + 2 :]

    def item(self, word: bytes) -> bytes:
        """Return the `gets` response for one key."""
        found = self.store.cells.get(name_of(word))
        if found is None:
            return b""
        return format_item_response(word, CachedItem(found[0], b"%d" % found[1], self.flags.get((word, found[1]), 0)))

    def current_flags(self) -> int:
        """Return the item flags of the current server epoch, or 0 if it has no identity yet."""
        found = self.store.cells.get(name_of(IDENTITY_KEY))
        return epoch_flags(store_identity("memcached", found[0])) if found else 0


NAMES = {key(name): name for name in ("job", "side", "other")}


def name_of(word: bytes) -> str:
    """Return the cell name for a memcached key."""
    return NAMES.get(word, word.decode())


class Link(MemcachedRegister):
    """The adapter, with a model of a socket."""

    def __init__(self, process: Process) -> None:
        super().__init__("simulated", 1, TIMEOUT, Access(process))  # type: ignore[arg-type]
        holder = self._holder.get()
        holder.checked = True  # there is one server
        holder._readable = lambda _: False  # the proxy never closes a connection


class Access:
    """A stand-in for `ServerAccess`."""

    path = ServerAccess.path

    def __init__(self, process: Process) -> None:
        self.process = process

    def connect(self, host: str, port: int, timeout: float, ip: str = "") -> Client:
        client = Client((host, port))
        client.sock = Socket(self.process)
        return client


class Socket:
    """One process's connection to the proxy."""

    def __init__(self, process: Process) -> None:
        self.process, self.commands = process, b""

    def sendall(self, commands: bytes) -> None:
        self.commands = commands

    def begin_response(self) -> None:
        """Only silence is limited here."""

    def close(self) -> None:
        """The proxy does not react to a close."""

    def recv(self, size: int) -> bytes:
        """Send the commands and wait for all responses. After a timeout, the commands may still be applied."""
        world, process = self.process.world, self.process
        assert isinstance(world, ProxyWorld)
        thread, responses = world.current_thread(), list[bytes]()
        ticket = thread.waiting

        def land(commands: bytes) -> None:
            if world.now < (until := max(process.cut_until, world.store.down_until)):
                # The proxy buffers the commands until it reconnects, which may take a while.
                world.after(
                    until - world.now + world.rng.choice([0.01, 1.5 * TTL * world.rng.random()]), land, commands
                )
                return
            if (served := world.serve(commands, process)) is None:
                return
            response, rest = served
            responses.append(response)
            if rest:
                world.after(world.rng.choice([0.0, world.latency()]), land, rest)
            elif not world.lost():
                world.after(world.latency(), reply)

        def reply() -> None:
            if world.now >= process.cut_until:
                thread.resume(ticket, b"".join(responses))

        if not world.lost():
            world.after(world.latency(), land, self.commands)
        world.after(TIMEOUT, thread.resume, ticket, None)
        if (got := thread.suspend()) is None:
            raise TimeoutError("simulated")
        assert isinstance(got, bytes)
        return got


_lose = RestartingStore.lose


def trusts_stray_writes(name: str, data: bytes, flags: int, version: object) -> bytes:
    return data


def identity_of_another_server(self: RestartingStore, kind: str, now: float, rng: random.Random) -> None:
    kept = self.cells.get(name_of(IDENTITY_KEY))
    _lose(self, kind, now, rng)
    if kept:
        self.cells[name_of(IDENTITY_KEY)] = kept


def breakage(what: str, *patches: tuple[Any, str, Any]) -> Breakage:
    return Breakage("8", what, patches, PROXY_FAULTS, world=ProxyWorld)


CAUGHT = (
    breakage("a stray write is trusted", (connection, "demote_stray_write", trusts_stray_writes)),
    breakage(
        "a proxy shards the keys, so the identity comes from another server",
        (RestartingStore, "lose", identity_of_another_server),
    ),
)
