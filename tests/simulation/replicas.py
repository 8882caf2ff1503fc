"""A world of three Redis servers that fail over while the old master keeps serving, and the breakages of its rules.

The processes use the real Redis adapter with `replicas=2`, over a model of a connection. No Sentinel is modelled: any
replica may be promoted however stale it is, a replica may move to any master, and clients reach different masters.
"""

import contextlib
import itertools
import pickle
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from typing import Any
from unittest.mock import patch

from redis.exceptions import ResponseError

from election import request_queue
from election.stores.connections import idle_connection
from election.stores.redis import server_state
from election.stores.redis.register import RedisRegister
from election.stores.redis.server import PREFIX, VERSION_BYTES, MasterConnection
from tests.simulation.breakages import Breakage
from tests.simulation.store import TIMEOUT, TTL
from tests.simulation.threads import Process, SimClock, Threading
from tests.simulation.world import Fault, World

FAILOVER_FAULTS = (*["promote"] * 3, *["move"] * 3, "restart", "pause", "cut", "slow", "loss", "kill", "stop")
MOVING_FAULTS = ("promote", "move", "move", "move")

Command = tuple[bytes, ...]


@dataclass(eq=False)
class Server:
    """One Redis server. `master` is the server that it follows, or None if it is a master."""

    replid: int
    master: "Server | None" = None
    syncs: int = 0
    values: dict[bytes, bytes] = field(default_factory=dict)


class ReplicaWorld(World):
    """A world with up to three masters at once. Each fault ends with one master and two replicas."""

    def __init__(self, *args: Any, **options: Any) -> None:
        super().__init__(*args, **options)
        self._replids = itertools.count(1000)
        self.servers = [Server(next(self._replids)) for _ in range(3)]
        self.promotions = self.unconfirmed = 0
        self._split_until = 0.0
        self.reunite()

    @contextlib.contextmanager
    def _patched(self) -> Iterator[None]:
        with (
            super()._patched(),
            patch.object(request_queue, "threading", Threading()),
            patch.object(idle_connection, "MAX_IDLE_SECONDS", float("inf")),  # it is measured in real time
        ):
            yield

    def link(self, process: Process) -> RedisRegister:  # type: ignore[override]
        with self.as_process(process):
            return Link(process)

    @property
    def masters(self) -> list[Server]:
        return [server for server in self.servers if server.master is None]

    def replicas_of(self, master: Server) -> list[Server]:
        return [server for server in self.servers if server.master is master]

    def inject(self, fault: Fault) -> None:
        """Handle `promote`, `move` (a replica changes sides repeatedly) and `restart` (a server comes back empty)."""
        if fault.kind not in ("promote", "move", "restart"):
            return super().inject(fault)
        self.fault_count += 1
        seconds = fault.seconds + 2 * TTL
        if fault.kind == "restart":
            server = self.rng.choice(self.servers)
            self.promote(server)
            server.values = {}
        elif len(self.masters) == 1:
            self.promote(self.rng.choice(self.replicas_of(self.masters[0])))
        self.move(self.now + seconds if fault.kind == "move" else self.now)
        self._split_until = max(self._split_until, self.now + seconds)
        self.quiet_since = max(self.quiet_since, self._split_until)
        self.after(seconds + 0.001, self.reunite)
        return None

    def promote(self, server: Server) -> None:
        """Make a server a master. As in Redis, it gets a new replication ID and drops its own replicas."""
        self.promotions += 1
        for replica in self.replicas_of(server):
            self.promote(replica)
        server.master, server.replid = None, next(self._replids)
        self.store.losses += 1  # it may lack recent writes

    def attach(self, replica: Server, master: Server) -> None:
        if replica.master is not master:
            replica.master, replica.values = master, dict(master.values)
            master.syncs += 1
            self.store.losses += 1

    def move(self, until: float) -> None:
        """Attach a replica to a random master, and repeat until `until`."""
        if replicas := [server for server in self.servers if server.master]:
            self.attach(self.rng.choice(replicas), self.rng.choice(self.masters))
        if self.now + (pause := self.rng.uniform(0.05, 0.5) * TTL) < until:
            self.after(pause, self.move, until)

    def reunite(self) -> None:
        """Make every server follow one of the masters, unless a later fault is still in progress."""
        if self.now >= self._split_until:
            master = self.rng.choice(self.masters)
            for server in self.servers:
                if server is not master:
                    self.attach(server, master)

    def execute(self, server: Server, command: Command) -> Any:
        """Return the response to one command. Replicas apply writes at `WAIT`, and only as many as it requires."""
        match command:
            case (b"INFO", b"stats"):
                return b"# Stats\r\nsync_full:%d\r\nsync_partial_ok:0\r\nevicted_keys:0\r\n" % server.syncs
            case (b"INFO", b"replication"):
                fields = b"slave" if server.master else b"master", server.replid, len(self.replicas_of(server))
                return b"role:%b\r\nmaster_replid:%d\r\nconnected_slaves:%d\r\n" % fields
            case (b"INFO", b"all"):
                sections = [self.execute(server, (b"INFO", name)) for name in (b"stats", b"replication")]
                return b"".join([b"run_id:1\r\n", *sections, b"# Commandstats\r\n"])
            case (b"GETRANGE", key, _, last):
                return server.values.get(key, b"")[: int(last) + 1]
            case (b"EVALSHA" | b"SET" | b"WAIT", *_) if server.master:
                return ResponseError("READONLY")
            case (b"EVALSHA", _, _, key, replid, expected, value):
                return self.swap_on(server, key, int(replid), expected, value)
            case (b"WAIT", required, _):
                replicas = self.replicas_of(server)[: int(required)]
                for replica in replicas:
                    replica.values = dict(server.values)
                self.unconfirmed += len(replicas) < int(required)
                return len(replicas)
        return b"OK"

    def swap_on(self, server: Server, key: bytes, replid: int, expected: bytes, value: bytes) -> int:
        """Model the compare-and-swap script. Return 1 if it wrote, 0 for another version and -1 for another history."""
        if replid != server.replid:
            return -1
        if server.values.get(key, b"")[:VERSION_BYTES] != expected:
            return 0
        server.values[key] = value
        # The base world reads the latest record from its own store.
        self.store.cells[key.removeprefix(PREFIX).decode()] = value[VERSION_BYTES:], 0
        return 1


class Link(RedisRegister):
    """The adapter, with a model of a connection and without change notifications."""

    def __init__(self, process: Process) -> None:
        super().__init__({"connection_class": lambda **_: Connection(process)}, TIMEOUT, replicas=2)
        self._server._clock = SimClock(process)  # type: ignore[assignment]

    def watch(self, name: str, news: Any) -> Any:
        return None


class Connection:
    """A stand-in for redis-py's connection, to a server that was a master when it was opened."""

    _sock = None
    """Only the sender waits for it."""

    def __init__(self, process: Process) -> None:
        assert isinstance(process.world, ReplicaWorld)
        self.process, self.world = process, process.world
        self.server = self.world.masters[process.pid % len(self.world.masters)]
        self.responses: list[Any] = []

    def connect(self) -> None:
        """Connecting takes no time."""

    def disconnect(self) -> None:
        """Commands that were already sent may still be executed."""

    def can_read(self, timeout: float) -> bool:
        return False

    def pack_commands(self, commands: Sequence[Command]) -> Sequence[bytes]:
        return [pickle.dumps(commands)]

    def send_packed_command(self, writes: Sequence[bytes]) -> None:
        """Send the commands and wait for all responses. Roles may change between two commands."""
        commands = pickle.loads(b"".join(writes))
        world, thread, responses = self.world, self.world.current_thread(), list[Any]()
        ticket = thread.waiting

        def land() -> None:
            if world.now < self.process.cut_until:
                world.after(self.process.cut_until - world.now + 0.01, land)
                return
            for command in commands[len(responses) :]:
                responses.append(world.execute(self.server, command))
                if len(responses) < len(commands) and world.rng.random() < 0.1:
                    world.after(world.latency(), land)
                    return
            if not world.lost():
                world.after(world.latency(), reply)

        def reply() -> None:
            if world.now >= self.process.cut_until:
                thread.resume(ticket, responses)

        if not world.lost():
            world.after(world.latency(), land)
        world.after(TIMEOUT, thread.resume, ticket, None)
        if thread.suspend() is None:
            raise TimeoutError("simulated")
        self.responses = responses

    def read_response(self) -> Any:
        if isinstance(response := self.responses.pop(0), Exception):
            raise response
        return response


def breakage(what: str, patched: tuple[Any, str, Any], kinds: tuple[str, ...]) -> Breakage:
    return Breakage("replicas", what, (patched,), kinds, world=ReplicaWorld)


CAUGHT = (
    breakage("a master responds without a majority", (server_state, "required_acks", lambda _: 0), FAILOVER_FAULTS),
    breakage("only swaps are confirmed", (MasterConnection, "pipeline", MasterConnection._send), FAILOVER_FAULTS),
    breakage(
        "a replica attaches without starting a generation", (server_state, "sync_counters", lambda _: ()), MOVING_FAULTS
    ),
)
