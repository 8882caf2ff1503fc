"""A fault-injecting TCP proxy: it drops and delays responses, and records what clients send."""

import base64
import contextlib
import random
import socket
import ssl
import subprocess
import threading
import time
from collections.abc import Callable, Iterator
from pathlib import Path

from tests.support.processes import free_port
from tests.support.waiting import DEADLINE, SOON, until

CHUNK_BYTES = 1 << 16
FIN_WAIT1 = 4
"""The `TCP_INFO` state of a connection whose FIN has not been acknowledged yet."""


class Proxy:
    """Forwards connections from `port` to `127.0.0.1:target`. Faults can be changed at any time.

    With a `context`, clients must use TLS.
    """

    def __init__(self, target: int, context: ssl.SSLContext | None = None, seed: int = 0) -> None:
        self.target, self.port = target, free_port()
        self._context = context
        self.loss = 0.0
        """The probability that a response is dropped and its connection closed."""
        self.delay = 0.0
        """One-way latency in seconds."""
        self.requests, self.answers = threading.Event(), threading.Event()
        """Gates for each direction. Data is held back while its gate is cleared."""
        for gate in (self.requests, self.answers):
            gate.set()
        self.alter: Callable[[bytes], bytes] = bytes
        """Transforms the server's data before it is delivered."""
        self.lost = 0
        self.request_count = 0
        """How many requests were forwarded. Pipelined commands that arrive together count as one."""
        self._chance = random.Random(seed)
        self._drop_patterns: list[bytes] = []
        self.connections: list[bytearray] = []
        """The bytes that clients have sent on each connection, including closed ones."""
        self._open: set[socket.socket] = set()
        self._forgotten: set[socket.socket] = set()
        self._listener: socket.socket | None = None

    def __enter__(self) -> "Proxy":
        self.accept()
        return self

    def __exit__(self, *_: object) -> None:
        self.refuse()
        for gate in (self.requests, self.answers):
            gate.set()

    def accept(self) -> None:
        """Start accepting connections."""
        self._listener = socket.create_server(("127.0.0.1", self.port))
        threading.Thread(target=self._listen, args=(self._listener,), daemon=True).start()

    def refuse(self) -> None:
        """Cut all connections, and refuse new ones until `accept`."""
        listener, self._listener = self._listener, None
        if listener:
            with contextlib.suppress(OSError):
                listener.shutdown(socket.SHUT_RDWR)
            listener.close()
        self.cut()

    def cut(self) -> None:
        """Cut all connections."""
        for connection in tuple(self._open):
            self._close(connection)

    def hang_up(self) -> None:
        """Close all connections as a server closes idle ones, and wait until the peers have received the FIN."""
        copies = []
        for connection in tuple(self._open):
            with contextlib.suppress(OSError):  # already being closed
                copies.append(connection.dup())
        for connection in copies:
            with connection:
                with contextlib.suppress(OSError):  # both sides have closed it
                    connection.shutdown(socket.SHUT_WR)
                until(lambda: state_of(connection) != FIN_WAIT1, "the other side")  # noqa: B023

    def forget(self) -> None:
        """Silently drop all further requests on existing connections, like a firewall that has lost its state."""
        self._forgotten |= self._open

    def lose_answer_to(self, data: bytes) -> None:
        """Forward the request that contains `data`, then cut the connection instead of delivering the response."""
        self._drop_patterns = forms(data)

    def sent(self, data: bytes) -> int:
        """Return how often clients have sent this data to the server."""
        return sum(bytes(connection).count(form) for connection in self.connections for form in forms(data))

    @contextlib.contextmanager
    def losing(self, chance: float) -> Iterator[None]:
        """Drop responses with this probability during the block."""
        self.loss = chance
        try:
            yield
        finally:
            self.loss = 0.0

    @contextlib.contextmanager
    def holding(self, gate: threading.Event) -> Iterator[None]:
        """Hold back `requests` or `answers` until the block ends."""
        gate.clear()
        try:
            yield
        finally:
            gate.set()

    def _listen(self, listener: socket.socket) -> None:
        while True:
            try:
                client, _ = listener.accept()
            except OSError:
                return
            try:
                if self._context:
                    client.settimeout(SOON)
                    client = self._context.wrap_socket(client, server_side=True)
                    client.settimeout(None)
                server = socket.create_connection(("127.0.0.1", self.target))
            except OSError:
                client.close()
                continue
            for connection in (client, server):
                connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            sent = bytearray()
            self.connections.append(sent)
            self._open |= {client, server}
            if self._listener is not listener:  # accepted just before `refuse`
                self._close(client)
                self._close(server)
            for work in (self._forward, self._answer):
                threading.Thread(target=work, args=(client, server, sent), daemon=True).start()

    def _forward(self, client: socket.socket, server: socket.socket, sent: bytearray) -> None:
        """Forward requests. Data in flight is delivered even if the client has disconnected."""
        with contextlib.suppress(OSError):
            while data := client.recv(CHUNK_BYTES):
                time.sleep(self.delay)
                self.requests.wait()
                if client in self._forgotten:
                    continue
                sent += data
                self.request_count += 1
                server.sendall(data)
            self.requests.wait()
            server.shutdown(socket.SHUT_WR)

    def _answer(self, client: socket.socket, server: socket.socket, sent: bytearray) -> None:
        with contextlib.suppress(OSError):
            while data := server.recv(CHUNK_BYTES):
                time.sleep(self.delay)
                self.answers.wait()
                matches = any(form in sent for form in self._drop_patterns)
                if matches or (self.loss and self._chance.random() < self.loss):
                    self._drop_patterns = [] if matches else self._drop_patterns
                    self.lost += 1
                    break
                client.sendall(self.alter(data))
        self._close(client)
        self._close(server)

    def _close(self, connection: socket.socket) -> None:
        self._open.discard(connection)
        with contextlib.suppress(OSError):
            connection.shutdown(socket.SHUT_RDWR)
        connection.close()


def state_of(connection: socket.socket) -> int | None:
    """Return a connection's TCP state, or None where TCP_INFO is unavailable (macOS)."""
    return connection.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, 1)[0] if hasattr(socket, "TCP_INFO") else None


def forms(data: bytes) -> list[bytes]:
    """Return the possible wire encodings of `data`: raw, hex, and base64 at each of the three alignments."""
    found = [data, data.hex().encode()]
    for offset in range(3):
        encoded = base64.b64encode(b"." * offset + data)
        found.append(encoded[-(-offset * 4 // 3) : (offset + len(data)) * 4 // 3])
    return found


def certificate(directory: Path) -> tuple[Path, ssl.SSLContext]:
    """Create a self-signed certificate for 127.0.0.1. Return its path and a server context that requires mTLS."""
    cert, key = directory / "cert.pem", directory / "key.pem"
    command = ["openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:prime256v1", "-nodes"]
    command += ["-subj", "/CN=test", "-addext", "subjectAltName=IP:127.0.0.1", "-out", str(cert), "-keyout", str(key)]
    subprocess.run(command, check=True, capture_output=True, timeout=DEADLINE)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(cert, key)
    context.load_verify_locations(cert)
    context.verify_mode = ssl.CERT_REQUIRED
    return cert, context
