"""The serving side: `Server` serves objects on one port."""

import errno
import logging
import math
import os
import socket
import threading
from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager
from typing import Any

from discovery.addresses import (
    WILDCARD_HOSTS,
    advertised_hosts,
    configured_interfaces,
    explain_unusable_interfaces,
    is_advertisable,
    is_ip_address,
    local_interfaces,
)
from discovery.errors import BadAddress
from discovery.remote import objects
from discovery.remote.address import Address, published
from discovery.remote.async_results import Loops
from discovery.remote.client import Client
from discovery.remote.encoding import Codec
from discovery.remote.framing import MessageSocket
from discovery.remote.handler import Conversation
from discovery.remote.listener import Listener, RareWarnings, own_side
from discovery.remote.protocol import MAX_MESSAGE, ConversationState, Role
from discovery.remote.security import TLS, Access, client_tls
from election.clock import uptime
from election.durations import Duration, total_seconds
from election.runtime.forks import call_after_fork

__all__ = ["Server"]

log = logging.getLogger(__name__)


class Server:
    """Serves objects on one port. You can use it from any thread.

    It listens from `start`, `with` or the first `serve` on, until `close`. Methods run in a thread for each client. A
    child that is forked after the start serves nothing.

    Args:
        host: the address of the interface to listen on; empty: that of `interfaces`, or all.
        port: the port; 0: any free one.
        advertise: the host in the addresses that the server gives out. Set it if others reach this machine under an
            address that it does not know. By default it is one that the machine has at that moment. If you give neither
            `host` nor `port` nor this, `$POLITICS_ADVERTISE` does, as `HOST:PORT` or `HOST:PORT-PORT`.
        interfaces: the interfaces to use, by name, address or network; by default `$POLITICS_INTERFACES`, or all.
        toward: hosts that the clients reach, too, such as that of a store. The server gives out the address from which
            this machine reaches them.
        access: who may connect; None: everybody.
        tls: the certificates of both sides; None: nothing is encrypted.
        client: the client for calls to references that arrive here.
        keep: seconds for which a lent object is kept after its last use. An object is lent if it is served only because
            it was sent by reference.
        max_connections: the most clients. Others are refused. Clients are also refused while this process has few file
            descriptors left (a quarter, at most 256): the program itself needs some.
        silence: seconds without a call, or without taking an answer, after which the server closes the connection of a
            client. Clients of this project use no connection again that was idle for 60 seconds.
        max_message: the most bytes in one message. The server closes the connection of a client that sends more.
        clock: returns the seconds since some fixed moment.

    Raises:
        BadAddress: `advertise` is no host, or has a port; or `$POLITICS_ADVERTISE` has another form.
    """

    def __init__(
        self,
        host: str = "",
        port: int = 0,
        *,
        advertise: str | None = None,
        interfaces: Sequence[str] | None = None,
        toward: Sequence[str] = (),
        access: Access | None = None,
        tls: TLS | None = None,
        client: Client | None = None,
        keep: Duration = 600.0,
        max_connections: int = 2000,
        silence: Duration = 120.0,
        max_message: int = MAX_MESSAGE,
        clock: Callable[[], float] = uptime,
    ) -> None:
        if advertise and any(sign in advertise for sign in ":/ ") and not is_ip_address(advertise):
            raise BadAddress(f"advertise is a host alone, and its port is that of port=; got {advertise!r}")
        keep, silence = total_seconds(keep), total_seconds(silence)
        self._ports = range(port, port + 1)
        if not (host or port or advertise) and (named := os.environ.get("POLITICS_ADVERTISE")):
            advertise, self._ports = published(named)
        self._only = None if host else configured_interfaces(interfaces)
        if self._only and len(self._only) == 1 and is_ip_address(self._only[0]):
            host = self._only[0]
        self.host, self.port, self.toward = host, port, toward
        self._advertise = advertise or (host if host not in WILDCARD_HOSTS else "")
        self._access = access or Access()
        self._context = tls.for_server() if tls else None
        self._client = client or Client(tls=client_tls(tls), server=lambda: self)
        self._codec = Codec(self._refer, self._client.resolve)
        self._keep, self._table = keep, objects.ObjectTable(keep=keep, clock=clock, host=self._host_now)
        self._loops = Loops()
        self._conversation = threading.local()  # of this thread: the `connection`, and `near`, our address on it
        self._max_connections, self._max_message, self._silence = max_connections, max_message, silence
        self._warn = RareWarnings(log)
        self._every, self._next_tick = min(max(keep, 1.0), 10.0, silence / 4), 0.0
        self._lock = threading.RLock()
        self._connections: set[MessageSocket] = set()
        self._listener: Listener | None = None
        self._closed = False
        call_after_fork(self._in_child)

    @property
    def advertise(self) -> str:
        """The host in the addresses that the server gives out now."""
        return self.hosts[0]

    @property
    def bound(self) -> str:
        """The address on which the server listens, if `host` is a name; otherwise `host`."""
        return self.host if self._listener is None or self.host in WILDCARD_HOSTS else self._listener.host

    @property
    def hosts(self) -> list[str]:
        """The hosts under which others reach the server now, the most likely one first."""
        if self._advertise:
            return [self._advertise]
        found = advertised_hosts(self._only, self.toward)
        return [host for host in found if (":" in host) == (self.host == "::")] or found if self.host else found

    @property
    def connected(self) -> bool:
        """Whether any client has a connection open."""
        return bool(self._connections)

    @property
    def calls_in_flight(self) -> int:
        """The number of calls that are being received, executed or answered."""
        with self._lock:
            return sum(connection.in_call or connection.protocol.partial for connection in self._connections)

    def start(self) -> "Server":
        """Begin to listen. A second call does nothing.

        Raises:
            OSError: the port cannot be opened, or this machine has none of the interfaces.
            RuntimeError: the server is closed.
        """
        with self._lock:
            if self._closed:
                raise RuntimeError(f"{self!r} is closed")
            if self._only and (trouble := explain_unusable_interfaces(self._only)):
                raise OSError(errno.EADDRNOTAVAIL, trouble)
            if self._listener is None:
                self._listener = self._listen()
                self.port = self._table.port = self._listener.port
                self._listener.start()
                if self._listener.host.startswith("127.") and not is_ip_address(self.host) and self.host != "localhost":
                    text = (
                        "%s is %s on this machine, as /etc/hosts says, so no other machine reaches %r: name its address"
                    )
                    log.warning(text, self.host, self._listener.host, self)
        return self

    def _listen(self) -> Listener:
        """Return a listener on the first port that is free."""
        for port in self._ports:
            try:
                return Listener(self.host, port, accepted=self._accepted, tick=self._tick, every=self._every)
            except OSError as exc:
                if exc.errno != errno.EADDRINUSE or self.port or not port:
                    raise
        raise OSError(errno.EADDRINUSE, "all ports in $POLITICS_ADVERTISE are in use: publish more")

    def serve(self, target: Any, name: str | None = None) -> str:
        """Serve an object, a function or a class until `unserve` or `close`, and return its address.

        From now on it travels by reference. Of a class, others can call the public class methods and static methods,
        and the class itself: that makes an instance in this process and lends it.

        The caller gets what a generator yields one by one, as it goes on. An async method runs in the event loop in
        which you call this; if there is none, in one that the served objects of this process share. Let a generator
        that takes items from a queue be async, or a `Stream`: these do not take one more after the caller has gone.

        Args:
            target: the object, function or class.
            name: the id in the address. By default nobody can guess the id; a name can be guessed.

        Raises:
            ValueError: another object has that name, or it cannot be part of an address.
        """
        self.start()
        self._loops.notice()
        return str(self._table.add(target, name))

    def lend(self, target: Any, keep: Duration = 0.0) -> Address:
        """Serve an object for as long as it is used, and return its address.

        Args:
            target: the object.
            keep: seconds for which to serve it at least, if nobody uses it; by default the `keep` of the server.
        """
        self.start()
        return self._table.lend(target, total_seconds(keep))

    def unserve(self, target: Any) -> None:
        """Stop serving an object: calls to its address are refused from now on. Do nothing if it is not served."""
        self._table.remove(target)

    def unserve_address(self, address: Address) -> None:
        """Undo one `serve`. The object remains available under the addresses from other calls to `serve`."""
        self._table.remove_address(address)

    def lend_alone(self, target: Any, address: Address | None, error: Exception) -> Address:
        """Return a new address for an object, which nobody can guess. Until `take_back`, calls to `address` raise
        `error`.
        """
        if address is not None:
            self._table.bar(address.object_id, error)
        return self._table.alias(target)

    def take_back(self, alone: Address, address: Address | None) -> None:
        """End a `lend_alone`: refuse calls to its address `alone`, and accept calls to `address` again."""
        self._table.remove_alias(alone)
        if address is not None:
            self._table.bar(address.object_id, None)

    def close(self) -> None:
        """Stop at once: clients get an error, and waiting calls are cancelled. Methods that are running run on.

        If a served method calls this, its caller still gets the answer.
        """
        with self._lock:
            self._closed = True
            self._table.clear()
            connections, listener = list(self._connections), self._listener
        ours = getattr(self._conversation, "connection", None)
        for connection in connections:
            connection.abort(socket.SHUT_RD if connection is ours else socket.SHUT_RDWR)
        if listener is not None:
            listener.close()
        self._client.close()

    def __enter__(self) -> "Server":
        return self.start()

    def __exit__(self, *exc: object) -> None:
        self.close()

    def __repr__(self) -> str:
        return f"<Server {self._advertise or '*'}:{self.port} serving {len(self._table)}>"

    def _refer(self, value: Any) -> str | None:
        if not objects.goes_by_reference(value):
            return self._client.refer(value)
        return str(self._table.lend(value, near=getattr(self._conversation, "near", "")))

    def _host_now(self, near: str) -> str:
        """Return the host to tell a client that has reached us at `near`, since it will do so again.

        A client on this machine may pass the address on to others, so it gets one that they can use.
        """
        return near if near and not self._advertise and is_advertisable(near, self._only) else self.advertise

    def _uses(self, address: str) -> bool:
        """Return whether an address of this machine is one of the interfaces to use."""
        return not self._only or address in (*self._only, *(str(each.ip) for each in local_interfaces(self._only)))

    def _accepted(self, sock: socket.socket, peer: str, port: int) -> None:
        why = self._refusal(sock, peer)
        if why:
            self._warn(why, "refused %s: %s", peer, why)
            sock.close()
            return
        connection = MessageSocket(sock, Role.SERVER, self._max_message)
        with self._lock:
            self._connections.add(connection)
            if self._closed:  # `close` did not know of this connection
                connection.abort()
        try:
            name = f"client {peer}:{port}"
            threading.Thread(target=self._converse, args=(connection, peer), name=name, daemon=True).start()
        except RuntimeError as exc:
            self._warn("no thread", "refused %s: %s", peer, exc)
            self._forget(connection)

    def _refusal(self, sock: socket.socket, host: str) -> str:
        """Return why a client is refused; "" if it is accepted."""
        if not self._access.admits(host):
            return "not on the access list"
        if not self._uses(own_side(sock)):
            return "it came through an interface that is not to be used"
        if len(self._connections) >= self._max_connections:
            return "too many connections"
        most = _most_descriptors()
        # A new socket gets the lowest free number, so the number says how many descriptors the whole process uses.
        if sock.fileno() >= most - min(256, most / 4):
            return "too few file descriptors are left"
        return ""

    def _tick(self) -> None:
        """Release unused objects and connections, and close the connections of silent clients.

        This is done every few seconds, and not by a timeout of each socket, so that a call needs no more system calls.
        """
        now = uptime()
        if now < self._next_tick:
            return  # the listener also calls this for each new client
        self._next_tick = now + self._every
        self._table.let_go()
        self._client.tidy()
        with self._lock:
            waiting = [connection for connection in self._connections if _waits_for_a_call(connection)]
        silent = [connection for connection in waiting if now - connection.since > self._silence]
        for connection in silent:
            connection.abort()

    def _converse(self, connection: MessageSocket, peer: str) -> None:
        try:
            self._conversation.near, self._conversation.connection = own_side(connection.sock), connection
            conversation = Conversation(
                connection,
                peer,
                table=self._table,
                codec=self._codec,
                loops=self._loops,
                watching=self._watching,
                warn=self._warn,
            )
            conversation.run(self._context)
        finally:
            self._forget(connection)

    def _watching(self, connection: MessageSocket, gone: Callable[[], object]) -> AbstractContextManager[None]:
        assert self._listener is not None
        return self._listener.watching(connection.sock, gone)

    def _forget(self, connection: MessageSocket) -> None:
        with self._lock:
            self._connections.discard(connection)
        connection.close()

    def _in_child(self) -> None:
        """Close the copies of the sockets in a forked child: the port and the clients are its parent's."""
        self._lock = threading.RLock()
        if self._listener is not None:
            self._closed = True
            self._listener.close_in_child()
        for connection in list(self._connections):
            connection.close()


def _waits_for_a_call(connection: MessageSocket) -> bool:
    """Return whether the client may begin a call now. While it holds an answer or reads a stream, it may be silent."""
    return connection.protocol.state in (ConversationState.OPENING, ConversationState.IDLE)


def _most_descriptors() -> float:
    """Return how many file descriptors this process may open."""
    try:
        import resource
    except ModuleNotFoundError:  # Windows has no such limit
        return math.inf
    most = resource.getrlimit(resource.RLIMIT_NOFILE)[0]
    return math.inf if most == resource.RLIM_INFINITY else most
