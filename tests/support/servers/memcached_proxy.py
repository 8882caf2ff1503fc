"""An in-process memcached proxy. Client connections survive a restart of a backend server."""

import contextlib
import os
import select
import socket
import socketserver
import threading
import time
import zlib
from collections.abc import Sequence
from typing import Any, BinaryIO, Self

from tests.support.servers.memcached import Memcached
from tests.support.waiting import SOON

LINES = (b"STORED", b"NOT_", b"EXISTS", b"DELETED", b"OK", b"VERSION", b"ERROR", b"CLIENT_ERROR", b"SERVER_ERROR")
"""Prefixes of single-line responses."""


class MemcachedProxy:
    """Forwards each command to the server that its key belongs to.

    Args:
        servers: the backends. Keys are hashed across them.
        own_stats: whether to answer `stats` itself, like memcached's built-in proxy, instead of forwarding it.
    """

    def __init__(self, *servers: Memcached, own_stats: bool = False) -> None:
        self.servers, self._own_stats, self._started_at = servers, own_stats, time.monotonic()
        proxy = self

        class Client(socketserver.StreamRequestHandler):
            def handle(self) -> None:
                proxy._clients.append(self.connection)
                with contextlib.suppress(OSError), contextlib.ExitStack() as stack:
                    backends = [stack.enter_context(BackendConnection(server)) for server in proxy.servers]
                    while line := self.rfile.readline():
                        self.wfile.write(proxy.answer(line, self.rfile, backends))

        self._clients = list[socket.socket]()
        self._server = socketserver.ThreadingTCPServer(("127.0.0.1", 0), Client)
        self.port: int = self._server.server_address[1]
        self.address = f"127.0.0.1:{self.port}"
        self.url = f"memcached://{self.address}"

    def __enter__(self) -> Self:
        threading.Thread(target=self._server.serve_forever, args=(0.01,), daemon=True).start()
        return self

    def __exit__(self, *_: object) -> None:
        self._server.shutdown()
        for each in self._clients:
            with contextlib.suppress(OSError):  # already closed
                each.shutdown(socket.SHUT_RDWR)
        self._server.server_close()

    def answer(self, line: bytes, more: BinaryIO, backends: "Sequence[BackendConnection]") -> bytes:
        """Return the response to the command that starts with `line`."""
        name, *words = line.split() or [b""]
        if name in (b"set", b"add", b"cas"):
            return _backend_for(backends, words[0]).ask(line + more.read(int(words[3]) + 2))
        if name in (b"get", b"gets") and len(backends) > 1:
            answers = [_backend_for(backends, key).ask(b"%b %b\r\n" % (name, key)) for key in words]
            return b"".join(answer.removesuffix(b"END\r\n") for answer in answers) + b"END\r\n"
        if name == b"stats" and self._own_stats:
            return (
                b"".join(b"STAT %b %b\r\n" % (k.encode(), str(v).encode()) for k, v in self._stats(words)) + b"END\r\n"
            )
        return (_backend_for(backends, words[0]) if name == b"delete" else backends[0]).ask(line)

    def _stats(self, words: list[bytes]) -> Sequence[tuple[str, Any]]:
        if words:
            return [("cas_enabled", "yes"), ("proxy_enabled", "yes")]
        counters = ("cmd_flush", "store_too_large", "store_no_memory", "slab_reassign_busy_deletes", "evictions")
        return [
            ("pid", os.getpid()),
            ("uptime", int(time.monotonic() - self._started_at) + 2),
            ("time", int(time.time())),
            ("version", "1.6.45"),
            *((name, 0) for name in (*counters, "curr_items", "total_items", "bytes")),
            ("proxy_conn_requests", 1),
            ("proxy_backend_total", len(self.servers)),
        ]


class BackendConnection:
    """One client's connection to one backend. It reconnects if the backend has closed it."""

    def __init__(self, server: Memcached) -> None:
        self._address = server.host, server.port
        self._connection: socket.socket | None = None

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        made, self._connection = self._connection, None
        if made:
            made.close()

    def ask(self, command: bytes) -> bytes:
        """Return the backend's response, or SERVER_ERROR if there is none."""
        try:
            if self._connection and select.select([self._connection], [], [], 0)[0]:  # it was closed
                self.__exit__()
            self._connection = self._connection or socket.create_connection(self._address, SOON)
            self._connection.sendall(command)
            answer = b""
            while not _is_complete(answer):
                more = self._connection.recv(1 << 20)
                if not more:
                    raise ConnectionError
                answer += more
            return answer
        except OSError:
            self.__exit__()
            return b"SERVER_ERROR backend failure\r\n"


def _backend_for(backends: Sequence[BackendConnection], key: bytes) -> BackendConnection:
    return backends[zlib.crc32(key) % len(backends)]


def _is_complete(answer: bytes) -> bool:
    return answer.endswith(b"\r\n") if answer.startswith(LINES) else answer.endswith(b"END\r\n")
