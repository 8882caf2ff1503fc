"""The RPC server."""

import errno
import math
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
    is_loopback,
    local_interfaces,
)
from discovery.errors import BadAddress, BadTime
from discovery.loggers import guarded_logger
from discovery.remote import objects
from discovery.remote.access.security import TLS, Access, client_tls, context_source
from discovery.remote.access.shared_key import DefaultKey, KeySetting, configured_key
from discovery.remote.address import Address, parse_advertise
from discovery.remote.client import Client
from discovery.remote.encoding import Codec
from discovery.remote.framing import MessageSocket
from discovery.remote.protocol import MAX_MESSAGE, ConversationState, Role
from discovery.remote.serving.async_results import AsyncRunner
from discovery.remote.serving.call_limit import CallLimit
from discovery.remote.serving.handler import ConnectionHandler, current_call_id, current_loan_id
from discovery.remote.serving.listener import WARNING_INTERVAL_SECONDS, Listener, own_side
from discovery.remote.serving.running_calls import RunningCalls
from election.clock import uptime
from election.retries import LogThrottle
from election.runtime.forks import call_after_fork
from election.runtime.host_names import INVALID_HOST_NAME, is_host_name
from election.values.durations import Duration, total_seconds
from election.values.environment import read_variable

__all__ = ["Server"]

log = guarded_logger(__name__)

_MIN_SWEEP_SECONDS = 1.0
_MAX_SWEEP_SECONDS = 10.0
"""`_tick` runs every `keep` seconds, within these limits, and more often if `silence` is short."""

_MAX_RESERVED_DESCRIPTORS = 256


class Server:
    """Thread-safe server that exposes objects on one port.

        with Server(access=Access("allow 192.0.2.0/24")) as server:
            address = server.serve(Hello())

    It starts listening on `start`, `with` or the first `serve`. Each client gets its own thread. A child forked after
    the start serves nothing.

    Args:
        host: the address to bind. The default is all interfaces, unless `interfaces` is a single address.
        port: the port to bind, or 0 for any.
        advertise: the host to put in addresses, e.g. behind NAT. The default is a current address of this host. If
            `host`, `port` and `advertise` are all unset, `$POLITICS_ADVERTISE` (`HOST:PORT[-PORT]`) applies.
        interfaces: interface names, addresses or networks to use. Default: `$POLITICS_INTERFACES`, or all.
        toward: hosts that clients can also reach, such as the store. The local address that routes to them is
            advertised.
        access: the access list. By default it allows every address.
        tls: TLS settings. Without them, traffic is not encrypted.
        shared_key: a secret that authenticates both sides. Defaults to `$POLITICS_SHARED_KEY`. Without that variable
            or mutual TLS, it is a random key that admits only this user on this host. `""` disables it.
        client: the client used to call references that this server receives.
        keep: seconds to keep a lent object (one served only because it was passed by reference) after its last use.
        max_connections: maximum number of clients. Clients are also rejected when the process is low on file
            descriptors, because a quarter of the limit (at most 256) is reserved for the application.
        silence: idle timeout in seconds for a client that neither calls nor reads its response. `Client` does not
            reuse a connection after 60 idle seconds.
        max_message: maximum message size in bytes. A client that exceeds it is disconnected.
        clock: a monotonic clock, in seconds.

    Raises:
        BadAddress: `advertise` is not a bare host, or `$POLITICS_ADVERTISE` is malformed.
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
        shared_key: KeySetting = None,
        client: Client | None = None,
        keep: Duration = 600.0,
        max_connections: int = 2000,
        silence: Duration = 120.0,
        max_message: int = MAX_MESSAGE,
        clock: Callable[[], float] = uptime,
    ) -> None:
        if advertise and not _is_bare_host(advertise):
            raise BadAddress(f"Invalid advertise={advertise!r}. Pass only a host, and set the port with port=")
        keep = total_seconds(keep, "keep", error=BadTime)
        silence = total_seconds(silence, "silence", error=BadTime)
        self._ports = range(port, port + 1)  # those that `_listen` may try
        # Fill in unset arguments: `advertise` and the ports from the environment, and `host` from a single interface.
        if not (host or port or advertise):
            setting = read_variable("POLITICS_ADVERTISE")
            if setting:
                advertise, self._ports = parse_advertise(setting)
        if advertise and not is_host_name(advertise):
            raise BadAddress(f"Cannot advertise {advertise!r}: {INVALID_HOST_NAME}")
        self._interfaces = None if host else configured_interfaces(interfaces)
        if self._interfaces and len(self._interfaces) == 1 and is_ip_address(self._interfaces[0]):
            host = self._interfaces[0]
        self.host = host
        self.port = port  # `start` replaces it with the bound port
        self.toward = toward
        specific_host = "" if host in WILDCARD_HOSTS else host
        # This is empty only if the server binds a wildcard. `hosts` then follows this host's current addresses.
        self._advertise = advertise or specific_host
        self._access = access or Access()
        # Without a certificate only `start` fails, so that a `Registry` that serves nothing can be a TLS client.
        self._tls = tls
        self._context = context_source(tls, tls.for_server) if tls and tls.certificate else None
        self._key = configured_key(shared_key)
        has_mutual_tls = bool(tls and tls.authority)
        if has_mutual_tls and shared_key is None and isinstance(self._key, DefaultKey):
            self._key = None  # the certificates say who may call
        self._client = client or Client(tls=client_tls(tls), shared_key=shared_key, server=lambda: self)
        self._codec = Codec(self._refer, self._client.resolve)
        self._keep = keep
        self._table = objects.ObjectTable(keep=keep, clock=clock, host=self._host_for)
        self._async_runner = AsyncRunner()
        self._local = threading.local()  # `.near` is the local address of this thread's connection
        self._max_connections = max_connections
        self._max_message = max_message
        self._idle_timeout = silence
        self._warn = LogThrottle(log, every=WARNING_INTERVAL_SECONDS).warn
        self._interval = min(max(keep, _MIN_SWEEP_SECONDS), _MAX_SWEEP_SECONDS, silence / 4)
        self._next_tick = 0.0
        self._lock = threading.RLock()
        self._connections: set[MessageSocket] = set()
        self._listener: Listener | None = None
        self._closed = False
        self._closing_calls: set[object] = set()  # the `call_id` of each served method that has called `close`
        call_after_fork(self._reset_after_fork)

    @property
    def advertise(self) -> str:
        """The host that the server currently puts in addresses."""
        return self.hosts[0]

    @property
    def bound(self) -> str:
        """`host`, resolved to the bound address if it is a name."""
        if self._listener is None or self.host in WILDCARD_HOSTS:
            return self.host
        return self._listener.host

    @property
    def hosts(self) -> list[str]:
        """The hosts at which clients can currently reach the server, best first."""
        if self._advertise:
            return [self._advertise]
        found = advertised_hosts(self._interfaces, self.toward)
        if not self.host:
            return found
        # A specific host would be in `_advertise`, so this is the wildcard of IPv4 or IPv6. Prefer that family.
        if self.host == "::":
            same_family = [host for host in found if ":" in host]
        else:
            same_family = [host for host in found if ":" not in host]
        return same_family or found

    @property
    def connected(self) -> bool:
        """Whether any client has a connection open."""
        return bool(self._connections)

    @property
    def calls_in_flight(self) -> int:
        """The number of calls that are being received, executed or answered."""
        with self._lock:
            return sum(map(_has_call, self._connections))

    def _other_calls(self) -> int:
        """Return `calls_in_flight`, without the call that the current code runs for."""
        with self._lock:
            return sum(_has_call(connection) for connection in self._connections if not _is_own_caller(connection))

    def _queued_calls(self) -> int:
        """Return how many calls wait because of `max_calls`, or have waited and are being rejected."""
        with self._lock:
            return sum(connection.is_queued for connection in self._connections)

    def _note_closing_call(self) -> None:
        """Let the call that the current code runs for, if any, send its response after any thread's `close`."""
        with self._lock:
            if any(map(_is_own_caller, self._connections)):
                self._closing_calls.add(current_call_id.get())

    def _has_closing_call(self) -> bool:
        """Return whether a served method has called `close`, and its response is still to be sent."""
        with self._lock:
            return any(connection.call_id in self._closing_calls for connection in self._connections)

    def start(self) -> "Server":
        """Start listening. Idempotent.

        Raises:
            BadSharedKey: no key is set, and the default key cannot be saved.
            OSError: the port cannot be opened, or none of the configured interfaces exists.
            RuntimeError: the server is closed, or its thread cannot start now.
            ValueError: `tls` has no certificate.
        """
        with self._lock:
            if self._closed:
                raise RuntimeError(f"{self!r} is closed")
            if self._tls and self._context is None:
                self._context = context_source(self._tls, self._tls.for_server)
            if self._interfaces:
                problem = explain_unusable_interfaces(self._interfaces)
                if problem:
                    raise OSError(errno.EADDRNOTAVAIL, problem)
            if self._listener is None:
                if isinstance(self._key, DefaultKey):
                    self._key.prepare_to_serve(is_loopback=self._is_on_loopback())
                listener = self._listen()
                listener.start()  # `_on_accept` waits for the lock, so no client is served before the next two lines
                self._listener = listener
                self.port = self._table.port = listener.port
                has_bound_loopback = self._listener.host.startswith("127.")
                if has_bound_loopback and not is_ip_address(self.host) and self.host != "localhost":
                    text = "%s resolves to %s (see /etc/hosts), so other hosts cannot reach %r; bind to an IP address"
                    log.warning(text, self.host, self._listener.host, self)
        return self

    def _is_on_loopback(self) -> bool:
        """Return whether `host` or the interfaces restrict the server to this host."""
        if self._interfaces and not self.host:
            return all(interface.ip.is_loopback for interface in local_interfaces(self._interfaces))
        return is_loopback(self.host)

    def _listen(self) -> Listener:
        """Return a listener on the first port that is free. Only ports from `$POLITICS_ADVERTISE` may be skipped."""
        has_port_argument = bool(self.port)  # `start` has not replaced it with the bound port yet
        for port in self._ports:
            try:
                return Listener(self.host, port, accepted=self._on_accept, tick=self._tick, every=self._interval)
            except OSError as exc:
                is_from_environment = port != 0 and not has_port_argument
                if exc.errno != errno.EADDRINUSE or not is_from_environment:
                    raise
        raise OSError(errno.EADDRINUSE, "All ports in $POLITICS_ADVERTISE are in use. Publish a larger range")

    def serve(self, target: Any, name: str | None = None) -> str:
        """Serve an object, function or class until `unserve` or `close`, and return its address.

        From then on, `target` is passed by reference. A served class exposes its public class and static methods and
        its constructor, which creates an instance in this process and lends it.

        Generators are streamed value by value. Async methods run in the event loop that called `serve`, or else in a
        shared background loop. A generator that consumes a queue should be async, or a `Stream`: a plain generator can
        take one more item after the client has disconnected.

        Args:
            target: the object, function or class.
            name: the ID in the address. The default is unguessable, whereas a name can be guessed.

        Raises:
            ValueError: `name` is in use, or is not valid in an address.
        """
        self.start()
        self._async_runner.use_running_loop()
        return str(self._table.add(target, name))

    def lend(self, target: Any, keep: Duration = 0.0) -> Address:
        """Serve an object for as long as it is in use, and return its address.

        Args:
            target: the object.
            keep: minimum seconds to serve it even if unused. Defaults to the server's `keep`.
        """
        self.start()
        return self._table.lend(target, total_seconds(keep, "keep", error=BadTime))

    def unserve(self, target: Any) -> None:
        """Stop serving an object and reject calls to its addresses. Does nothing if it is not served."""
        self._table.remove(target)

    def unserve_address(self, address: Address) -> None:
        """Undo one `serve`. The object remains available under the addresses from other calls to `serve`."""
        self._table.remove_address(address)

    def lend_alone(self, target: Any, address: Address | None, error: Exception) -> Address:
        """Return a new, exclusive address for an object. Until `take_back`, calls to `address` raise `error`.

        This starts a loan for `borrow`. It is unrelated to `lend`: the address does not expire while idle.
        """
        alone = self._table.alias(target, address.object_id if address else "")
        if address is not None:
            self._table.bar(address.object_id, error)
            limit = self._table.call_limit(address.object_id)
            if limit is not None:
                self._table.limit_calls(alone.object_id, limit)
        return alone

    def _bar(self, address: Address | None, error: Exception | None) -> None:
        """Make calls to `address` raise `error`, or accept them again if `error` is None."""
        if address is not None:
            self._table.bar(address.object_id, error)

    def _limit_calls(self, address: Address, limit: CallLimit) -> None:
        """Have the calls to `address` obey `limit`."""
        self._table.limit_calls(address.object_id, limit)

    def _track_calls(self, address: Address, calls: RunningCalls) -> None:
        """Have the calls to `address` counted in `calls`."""
        self._table.track_calls(address.object_id, calls)

    def _guard_streams(self, alone: Address, guard: objects.StreamGuard) -> None:
        """Have the streams from the exclusive address `alone` raise `LoanLost` once `guard.lent_to` is set."""
        self._table.guard_streams(alone.object_id, guard)

    def take_back(self, alone: Address, address: Address | None) -> None:
        """Undo `lend_alone`: revoke the exclusive address `alone`, and accept calls to `address` again."""
        self._table.remove_alias(alone)
        self._bar(address, None)

    def close(self) -> None:
        """Stop immediately: disconnect clients and cancel waiting calls. Running methods are not interrupted.

        If a served method calls this, its client still receives the result.
        """
        self._note_closing_call()
        with self._lock:
            self._closed = True
            self._table.clear()
            connections = list(self._connections)
            listener = self._listener
        for connection in connections:
            # The connection of the method that called `close` can still send, so that its client gets the result.
            how = socket.SHUT_RD if connection.call_id in self._closing_calls else socket.SHUT_RDWR
            connection.abort(how)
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
        """Return the address to send instead of part of a result, or None to send it by value."""
        if not objects.goes_by_reference(value):
            return self._client.refer(value)  # the address of a proxy, and None for anything else
        near = getattr(self._local, "near", "")
        loan_id = current_loan_id.get()
        if loan_id:
            return str(self._table.lend_during_loan(value, loan_id, near))
        return str(self._table.lend(value, near=near))

    def _host_for(self, near: str) -> str:
        """Return the host to advertise to a client that connected to `near`: normally `near`, which is known to work.

        A local client gets a routable address instead, because it may pass the address on to other hosts.
        """
        if near and not self._advertise and is_advertisable(near, self._interfaces):
            return near
        return self.advertise

    def _is_allowed_interface(self, address: str) -> bool:
        """Return whether a local address belongs to one of the configured interfaces."""
        if not self._interfaces:
            return True
        their_addresses = [str(interface.ip) for interface in local_interfaces(self._interfaces)]
        return address in self._interfaces or address in their_addresses

    def _on_accept(self, sock: socket.socket, peer: str, port: int) -> None:
        reason = self._rejection_reason(sock, peer)
        if reason:
            self._warn(reason, "refused %s: %s", peer, reason)
            sock.close()
            return
        connection = MessageSocket(sock, Role.SERVER, self._max_message)
        with self._lock:
            self._connections.add(connection)
            if self._closed:  # `close` did not know of this connection
                connection.abort()
        try:
            name = f"client {peer}:{port}"
            threading.Thread(target=self._serve_client, args=(connection, peer), name=name, daemon=True).start()
        except RuntimeError as exc:
            self._warn("no thread", "refused %s: %s", peer, exc)
            self._drop_connection(connection)

    def _rejection_reason(self, sock: socket.socket, host: str) -> str:
        """Return the reason to reject a client, or "" to accept it."""
        if not self._access.admits(host):
            return "not on the access list"
        if not self._is_allowed_interface(own_side(sock)):
            return "connected through an excluded interface"
        if len(self._connections) >= self._max_connections:
            return "too many connections"
        limit = _descriptor_limit()
        reserved = min(_MAX_RESERVED_DESCRIPTORS, limit / 4)
        # A new socket gets the lowest free descriptor, so its number is a lower bound on how many are in use.
        if sock.fileno() >= limit - reserved:
            return "too few file descriptors are left"
        return ""

    def _tick(self) -> None:
        """Release expired objects and connections, and disconnect idle clients.

        A periodic sweep is used instead of socket timeouts, which would add system calls to every request.
        """
        now = uptime()
        if now < self._next_tick:
            return  # the listener also calls this for each new client
        self._next_tick = now + self._interval
        self._table.drop_expired()
        self._client.tidy()
        with self._lock:
            waiting = [connection for connection in self._connections if _is_idle(connection)]
        timed_out = [connection for connection in waiting if now - connection.since > self._idle_timeout]
        for connection in timed_out:
            connection.abort()

    def _serve_client(self, connection: MessageSocket, peer: str) -> None:
        try:
            self._local.near = own_side(connection.sock)
            handler = ConnectionHandler(
                connection,
                peer,
                table=self._table,
                codec=self._codec,
                runner=self._async_runner,
                watching=self._watching,
                warn=self._warn,
            )
            context = self._context() if self._context else None
            handler.run(context, self._key)
        finally:
            self._drop_connection(connection)

    def _watching(self, connection: MessageSocket, gone: Callable[[], object]) -> AbstractContextManager[None]:
        assert self._listener is not None
        return self._listener.watching(connection.sock, gone)

    def _drop_connection(self, connection: MessageSocket) -> None:
        with self._lock:
            self._connections.discard(connection)
        connection.close()

    def _reset_after_fork(self) -> None:
        """Close the sockets inherited by a forked child. The parent keeps the port and the clients."""
        self._lock = threading.RLock()
        if self._listener is not None:
            self._closed = True
            self._listener.close_in_child()
        for connection in list(self._connections):
            connection.close()


def _is_bare_host(text: str) -> bool:
    """Return whether `text` is a host name or an IP address, with no scheme, port or path."""
    has_separator = any(character in text for character in ":/ ")
    return not has_separator or is_ip_address(text)


def _has_call(connection: MessageSocket) -> bool:
    return connection.in_call or connection.protocol.partial


def _is_own_caller(connection: MessageSocket) -> bool:
    """Return whether this connection's client is waiting for the served method that the current code belongs to."""
    call_id = current_call_id.get()
    return call_id is not None and connection.call_id is call_id


def _is_idle(connection: MessageSocket) -> bool:
    """Return whether the idle timeout applies. It does not while a client holds a result or reads a stream."""
    return connection.protocol.state in (ConversationState.OPENING, ConversationState.IDLE)


def _descriptor_limit() -> float:
    try:
        import resource
    except ModuleNotFoundError:  # Windows has no such limit
        return math.inf
    limit = resource.getrlimit(resource.RLIMIT_NOFILE)[0]
    return math.inf if limit == resource.RLIM_INFINITY else limit
