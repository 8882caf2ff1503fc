"""A world whose workers talk to each other, over a model of TCP: connections break, and are cut for a while."""

from __future__ import annotations

import contextlib
import itertools
import math
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from typing import Any
from unittest.mock import patch

import politics.sharing.connections
from discovery.remote.address import Address
from discovery.remote.deferred import Stream
from politics.leading import lease_server
from tests.simulation import threads
from tests.simulation.store import TTL
from tests.simulation.threads import Process, Thread
from tests.simulation.world import KINDS, Fault, World

NETWORK = (*KINDS, "kill", "kill", "reset", "reset", "part", "part", "exile")
"""The faults of other worlds, and three of the network.

`reset`: a connection breaks. `part`: a worker reaches the store, but no other worker. `exile`: two workers reach each
other, but not the store.
"""
KEEPALIVE = 1.5 * TTL
"""Seconds after which a system gives up a connection on which nothing arrives any more."""
LOOK = 0.05
"""Seconds between two looks at all connections."""


def here() -> NetworkWorld:
    """The world that runs now."""
    world = threads.world()
    assert isinstance(world, NetworkWorld)
    return world


class TcpConnection:
    """A connection as TCP makes it: messages arrive in order, maybe late, or the connection breaks.

    The system closes it in order when the process at its end dies.

    Args:
        address: the other side.
        within: seconds in which the other side must accept the connection.
        pool: the addresses to which this process has an open connection. With these it need not wait.
    """

    def __init__(self, address: Address, within: float, pool: set[Address]) -> None:
        self.world = here()
        self.client, (self.server, self.endpoint) = self.world.current_process(), self.world.served[address]
        self.over = self.closed = False
        self.apart_since: float | None = None
        self.waiting: tuple[Thread, int] | None = None
        self.way: deque[Callable[[], None]] = deque()
        self.inbox: deque[Callable[[], Any] | None] = deque()
        self.news = threads.Event()
        self.left = False
        self.world.connections.append(self)
        if self.server.alive:
            serving = Thread(self.serve)
            serving.process = self.server
            serving.start()
        if address not in pool:
            self.ask(lambda: None, within)
        if self.world.pools:
            pool.add(address)

    # The client's side.

    def ask(self, call: Callable[[], Any], timeout: float | None = None) -> Any:
        """Call something at the other side; return or raise what that does.

        Raises:
            OSError: the connection has ended, or there is no answer in time.
        """
        thread = self.world.here()
        if self.over:
            raise ConnectionResetError
        self.waiting = thread, thread.waiting
        self.send(lambda: self.deliver(call))
        if timeout is not None:
            self.world.after(timeout, thread.resume, thread.waiting, TimeoutError())
        answer = thread.suspend()
        self.waiting = None
        if isinstance(answer, TimeoutError):
            self.over = True  # what arrives now is the answer to an earlier question
        if isinstance(answer, Exception):
            raise answer
        return answer[0]

    def close(self) -> None:
        """Close the connection in order."""
        if not self.closed:
            self.closed = True
            self.send(self.leave)
        self.end()

    def end(self) -> None:
        """End the wait for an answer, with an error."""
        self.over = True
        if self.waiting:
            self.world.after(0.0, self.waiting[0].resume, self.waiting[1], ConnectionResetError())

    def reset(self) -> None:
        """Break the connection: both sides see an error."""
        if not self.closed:
            self.closed = True
            self.deliver(None)
        self.end()

    # On the way.

    def send(self, call: Callable[[], None]) -> None:
        """Make a call at the other side, after all that were sent before."""
        self.way.append(call)
        if len(self.way) == 1:
            self.world.after(self.world.latency(), self.arrive)

    def arrive(self) -> None:
        if self.world.apart(self.client, self.server) or self.world.lost():
            self.world.after(0.05, self.arrive)  # it is sent again
            return
        self.way.popleft()()
        if self.way:
            self.world.after(self.world.latency(), self.arrive)

    def answer(self, answer: Any) -> None:
        """Bring an answer to the client, however late."""
        if self.world.apart(self.client, self.server) or self.world.lost():
            self.world.after(0.05, self.answer, answer)
        elif self.waiting:
            self.waiting[0].resume(self.waiting[1], answer)

    # The server's side.

    def leave(self) -> None:
        self.left = True
        self.deliver(None)

    def deliver(self, call: Callable[[], Any] | None) -> None:
        if self.server.alive:
            self.inbox.append(call)
            self.news.set()

    def serve(self) -> None:
        """Answer one call after the other, until the connection ends (None)."""
        stream: Stream | None = None
        while True:
            while not self.inbox:
                self.news.clear()
                self.news.wait_until(math.inf)
            if (call := self.inbox.popleft()) is None:
                break
            answer: Any
            try:
                answer = (call(),)
            except Exception as exc:  # noqa: BLE001 - it is the client's
                answer = exc
            else:
                stream = answer[0] if isinstance(answer[0], Stream) else stream
            self.world.after(self.world.latency(), self.answer, answer)
            if stream and isinstance(answer, Exception):
                break
        if stream:
            stream.left = self.left
            stream.cancel()


class SimClient:
    """What `politics.sharing.connections` uses of a `Client`."""

    def __init__(self, *, connect_timeout: float, **_: Any) -> None:
        self.connect_timeout = connect_timeout
        self.pool: set[Address] = set()

    def stream(self, address: Address, method: str, args: Sequence[Any], *, within: float) -> SimStream:
        """See `Client.stream`."""
        connection = TcpConnection(address, self.connect_timeout, set())
        return SimStream(connection, connection.ask(lambda: getattr(connection.endpoint, method)(*args), within))


class SimStream:
    """What it uses of a `RemoteStream`."""

    def __init__(self, connection: TcpConnection, stream: Stream) -> None:
        self.connection, self.stream = connection, stream
        self.close = connection.close

    def next_batch(self, timeout: float) -> Any:
        """See `RemoteStream.next_batch`."""
        return self.connection.ask(self.stream.next_batch, timeout)


class SimCall:
    """What it uses of a `Call`."""

    def __init__(
        self, client: SimClient, address: Address, method: str, args: Sequence[Any], *, within: float | None
    ) -> None:
        self.within = within
        self.connection = TcpConnection(address, client.connect_timeout, client.pool)
        self.cancel = self.connection.close
        self.call = lambda: getattr(self.connection.endpoint, method)(*args)

    def result(self) -> Any:
        """See `Call.result`."""
        try:
            return self.connection.ask(self.call, self.within)
        finally:
            self.connection.reset()


class SimServer:
    """What it uses of a `Server`."""

    host, hosts = "", ["host"]

    def __init__(self, **_: Any) -> None:
        self.world = here()
        self.port = next(self.world.ports)

    def serve(self, endpoint: Any, name: str) -> str:
        """See `Server.serve`."""
        address = Address(name, self.hosts[0], self.port)
        self.world.served[address] = self.world.current_process(), endpoint
        return str(address)

    def close(self) -> None:
        """See `Server.close`."""


class NetworkWorld(World):
    """A world whose workers can call each other."""

    pools = False
    """Whether a call uses a connection that is open already. Then it may arrive after a long cut."""

    def __init__(self, seed: int, faults: list[Fault], seconds: float, **more: Any) -> None:
        self.served: dict[Address, tuple[Process, Any]] = {}
        self.ports = itertools.count(1)
        self.connections: list[TcpConnection] = []
        self.parted: dict[Process, float] = {}
        super().__init__(seed, faults, seconds, **more)
        self.after(LOOK, self.tend)

    @contextlib.contextmanager
    def _reigning(self) -> Iterator[None]:
        calls = patch.object(politics.sharing.connections, "Call", SimCall)
        with super()._reigning(), calls, patch.multiple(lease_server, Client=SimClient, Server=SimServer):
            yield

    def apart(self, one: Process, other: Process) -> bool:
        """Whether nothing passes between two processes."""
        return one is not other and self.now < max(self.parted.get(one, 0.0), self.parted.get(other, 0.0))

    def strike(self, fault: Fault) -> None:
        if fault.kind == "reset" and (alive := [each for each in self.connections if not each.closed]):
            self.rng.choice(alive).reset()
        if self.workers:
            process, _ = self.victim(fault)
            if fault.kind == "part" or (fault.kind == "cut" and self.rng.random() < 0.5):
                self.parted[process] = self.now + fault.seconds
            if fault.kind == "exile":
                for each in (process, self.rng.choice(self.workers)[0]):
                    each.cut_until = self.now + 3 * fault.seconds
        super().strike(fault)

    def tend(self) -> None:
        """Close connections as systems do: those of dead processes, and those on which nothing passes any more."""
        self.after(LOOK, self.tend)
        for each in self.connections:
            if not each.client.alive and not each.closed:
                each.close() if self.rng.random() < 0.8 else each.reset()
            elif not each.server.alive and not each.over:
                self.after(self.latency(), each.end)
                each.over = True
            elif not self.apart(each.client, each.server):
                each.apart_since = None
            elif each.apart_since is None:
                each.apart_since = self.now
            elif self.now - each.apart_since > KEEPALIVE:
                each.reset()
        self.connections = [each for each in self.connections if not (each.closed and each.over)]
