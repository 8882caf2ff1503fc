"""A world whose workers call each other over a model of TCP, with resets and partitions."""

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
from discovery.remote.serving.deferred import Stream
from politics.leading import lease_server
from tests.simulation import threads
from tests.simulation.store import TTL
from tests.simulation.threads import Process, Thread
from tests.simulation.world import STANDARD_FAULTS, Fault, World

NETWORK_FAULTS = (*STANDARD_FAULTS, "kill", "kill", "reset", "reset", "isolate", "isolate", "cut pair")
"""The standard faults, plus three network faults.

`reset` breaks a connection. `isolate` partitions a worker from the other workers but not from the store. `cut pair`
partitions two workers from the store but not from each other.
"""
LATE_RENEWAL_SECONDS = 0.3 * TTL
"""The fault `late renewal` delays a session's next response by this long, just short of the client's timeout."""
KEEPALIVE_SECONDS = 1.5 * TTL
"""Seconds after which the kernel drops a silent connection."""
CHECK_INTERVAL_SECONDS = 0.05
"""Seconds between checks of all connections."""


def current_world() -> NetworkWorld:
    world = threads.world()
    assert isinstance(world, NetworkWorld)
    return world


class TcpConnection:
    """A TCP connection: messages arrive in order, possibly late, or the connection breaks.

    When a process dies, the kernel closes its connections.

    Args:
        address: The server's address.
        within: The connect timeout in seconds.
        pool: Addresses to which this process is already connected, and which need no handshake.
    """

    def __init__(self, address: Address, within: float, pool: set[Address]) -> None:
        self.world = current_world()
        self.client, (self.server, self.endpoint) = self.world.current_process(), self.world.served[address]
        self.failed = self.closed = False
        self.partitioned_since: float | None = None
        self.waiting: tuple[Thread, int] | None = None
        self.in_transit: deque[Callable[[], None]] = deque()
        self.inbox: deque[Callable[[], Any] | None] = deque()
        self.inbox_ready = threads.Event()
        self.left = False
        self.world.connections.append(self)
        if self.server.alive:
            serving = Thread(self.serve)
            serving.process = self.server
            serving.start()
        if address not in pool:
            self.request(lambda: None, within)
        if self.world.pools:
            pool.add(address)

    # The client's side.

    def request(self, call: Callable[[], Any], timeout: float | None = None) -> Any:
        """Run `call` on the server, and return its result or raise its exception.

        Raises:
            OSError: The connection is closed, or the call timed out.
        """
        thread = self.world.current_thread()
        if self.failed:
            raise ConnectionResetError
        self.waiting = thread, thread.waiting
        self.send(lambda: self.deliver(call))
        if timeout is not None:
            self.world.after(timeout, thread.resume, thread.waiting, TimeoutError())
        response = thread.suspend()
        self.waiting = None
        if isinstance(response, TimeoutError):
            self.failed = True  # the next response would belong to this call
        if isinstance(response, Exception):
            raise response
        return response[0]

    def close(self) -> None:
        """Close the connection gracefully."""
        if not self.closed:
            self.closed = True
            self.send(self.leave)
        self.end()

    def end(self) -> None:
        """Fail the pending call, if there is one."""
        self.failed = True
        if self.waiting:
            self.world.after(0.0, self.waiting[0].resume, self.waiting[1], ConnectionResetError())

    def reset(self) -> None:
        """Break the connection: both sides see an error."""
        if not self.closed:
            self.closed = True
            self.deliver(None)
        self.end()

    # In transit.

    def send(self, call: Callable[[], None]) -> None:
        """Queue a message for in-order delivery to the server."""
        self.in_transit.append(call)
        if len(self.in_transit) == 1:
            self.world.after(self.world.latency(), self.arrive)

    def arrive(self) -> None:
        if self.world.is_partitioned(self.client, self.server) or self.world.lost():
            self.world.after(0.05, self.arrive)  # retransmit
            return
        self.in_transit.popleft()()
        if self.in_transit:
            self.world.after(self.world.latency(), self.arrive)

    def respond(self, response: Any) -> None:
        """Deliver a response to the client, retransmitting as needed."""
        if self.world.is_partitioned(self.client, self.server) or self.world.lost():
            self.world.after(0.05, self.respond, response)
        elif self.waiting:
            self.waiting[0].resume(self.waiting[1], response)

    def respond_then_isolate(self, response: Any) -> None:
        """Deliver a response, and then partition the client from the other workers until its session has expired."""
        self.respond(response)
        self.world.isolated_until[self.client] = self.world.now + 2.5 * TTL

    # The server's side.

    def leave(self) -> None:
        self.left = True
        self.deliver(None)

    def deliver(self, call: Callable[[], Any] | None) -> None:
        if self.server.alive:
            self.inbox.append(call)
            self.inbox_ready.set()

    def serve(self) -> None:
        """Handle calls in order until None signals the end of the connection."""
        stream: Stream | None = None
        while True:
            while not self.inbox:
                self.inbox_ready.clear()
                self.inbox_ready.wait_until(math.inf)
            if (call := self.inbox.popleft()) is None:
                break
            response: Any
            try:
                response = (call(),)
            except Exception as exc:  # noqa: BLE001 - re-raised in the client
                response = exc
            else:
                stream = response[0] if isinstance(response[0], Stream) else stream
            if stream and self.client in self.world.late_renewals:
                self.world.late_renewals.remove(self.client)
                self.world.after(LATE_RENEWAL_SECONDS, self.respond_then_isolate, response)
            else:
                self.world.after(self.world.latency(), self.respond, response)
            if stream and isinstance(response, Exception):
                break
        if stream:
            stream.left = self.left
            stream.cancel()


class SimClient:
    """The part of `Client` that `politics.sharing.connections` uses."""

    def __init__(self, *, connect_timeout: float, **_: Any) -> None:
        self.connect_timeout = connect_timeout
        self.pool: set[Address] = set()

    def stream(self, address: Address, method: str, args: Sequence[Any], *, within: float) -> SimStream:
        connection = TcpConnection(address, self.connect_timeout, set())
        return SimStream(connection, connection.request(lambda: getattr(connection.endpoint, method)(*args), within))


class SimStream:
    """A stand-in for `RemoteStream`."""

    def __init__(self, connection: TcpConnection, stream: Stream) -> None:
        self.connection, self.stream = connection, stream
        self.close = connection.close

    def next_batch(self, timeout: float) -> Any:
        return self.connection.request(self.stream.next_batch, timeout)


class SimCall:
    """A stand-in for `Call`."""

    def __init__(
        self, client: SimClient, address: Address, method: str, args: Sequence[Any], *, within: float | None
    ) -> None:
        self.within = within
        self.connection = TcpConnection(address, client.connect_timeout, client.pool)
        self.cancel = self.connection.close
        self.call = lambda: getattr(self.connection.endpoint, method)(*args)

    def result(self) -> Any:
        try:
            return self.connection.request(self.call, self.within)
        finally:
            self.connection.reset()


class SimServer:
    """A stand-in for `Server`."""

    host, hosts = "", ["host"]

    def __init__(self, **_: Any) -> None:
        self.world = current_world()
        self.port = next(self.world.ports)

    def serve(self, endpoint: Any, name: str) -> str:
        address = Address(name, self.hosts[0], self.port)
        self.world.served[address] = self.world.current_process(), endpoint
        return str(address)

    def close(self) -> None:
        """There is no socket to close."""


class NetworkWorld(World):
    """A world whose workers can call each other."""

    pools = False
    """Whether calls reuse open connections. If so, a call may arrive after a long partition."""

    def __init__(self, seed: int, faults: list[Fault], seconds: float, **more: Any) -> None:
        self.served: dict[Address, tuple[Process, Any]] = {}
        self.ports = itertools.count(1)
        self.connections: list[TcpConnection] = []
        self.isolated_until: dict[Process, float] = {}
        self.late_renewals: set[Process] = set()
        super().__init__(seed, faults, seconds, **more)
        self.after(CHECK_INTERVAL_SECONDS, self.check_connections)

    @contextlib.contextmanager
    def _patched(self) -> Iterator[None]:
        calls = patch.object(politics.sharing.connections, "Call", SimCall)
        with super()._patched(), calls, patch.multiple(lease_server, Client=SimClient, Server=SimServer):
            yield

    def is_partitioned(self, one: Process, other: Process) -> bool:
        """Return whether two processes are partitioned."""
        return one is not other and self.now < max(
            self.isolated_until.get(one, 0.0), self.isolated_until.get(other, 0.0)
        )

    def inject(self, fault: Fault) -> None:
        if fault.kind == "reset" and (alive := [peer for peer in self.connections if not peer.closed]):
            self.rng.choice(alive).reset()
        if self.workers:
            process, _ = self.fault_target(fault)
            if fault.kind == "isolate" or (fault.kind == "cut" and self.rng.random() < 0.5):
                self.isolated_until[process] = self.now + fault.seconds
            if fault.kind == "late renewal":
                self.late_renewals.add(process)
            if fault.kind == "cut pair":
                for peer in (process, self.rng.choice(self.workers)[0]):
                    peer.cut_until = self.now + 3 * fault.seconds
        super().inject(fault)

    def check_connections(self) -> None:
        """Act as the kernel: close the connections of dead processes, and time out silent ones."""
        self.after(CHECK_INTERVAL_SECONDS, self.check_connections)
        for peer in self.connections:
            if not peer.client.alive and not peer.closed:
                peer.close() if self.rng.random() < 0.8 else peer.reset()
            elif not peer.server.alive and not peer.failed:
                self.after(self.latency(), peer.end)
                peer.failed = True
            elif not self.is_partitioned(peer.client, peer.server):
                peer.partitioned_since = None
            elif peer.partitioned_since is None:
                peer.partitioned_since = self.now
            elif self.now - peer.partitioned_since > KEEPALIVE_SECONDS:
                peer.reset()
        self.connections = [peer for peer in self.connections if not (peer.closed and peer.failed)]
