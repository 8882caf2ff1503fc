"""A real memcached that is an hour old as soon as it has started."""

import contextlib
import re
import socket
import threading
from typing import Self

from tests.support.servers.memcached import Memcached

AGE_SECONDS = 3600


class AgedMemcached:
    """Relays `port` to a memcached, and adds to the `uptime` in its responses. Once restarted, the server is young."""

    def __init__(self, port: int) -> None:
        self.address = f"127.0.0.1:{port}"
        self._port = port
        self._server = Memcached("-m", "32")
        self._added_seconds = AGE_SECONDS
        self._listener: socket.socket | None = None

    def start(self) -> None:
        """Start the server, and wait until it is ready."""
        self._server.start()
        self._listener = socket.create_server(("127.0.0.1", self._port))
        threading.Thread(target=self._accept, args=(self._listener,), daemon=True).start()

    def stop(self) -> None:
        """Kill the server, and refuse connections."""
        if self._listener:
            self._listener.shutdown(socket.SHUT_RDWR)  # wakes `accept`
            self._listener.close()
            self._listener = None
        self._server.stop()
        self._added_seconds = 0

    def _accept(self, listener: socket.socket) -> None:
        with contextlib.suppress(OSError):
            while True:
                client, _ = listener.accept()
                threading.Thread(target=self._serve, args=(client,), daemon=True).start()

    def _serve(self, client: socket.socket) -> None:
        with contextlib.suppress(OSError), client, socket.create_connection(("127.0.0.1", self._server.port)) as server:
            for end in (client, server):
                end.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            threading.Thread(target=self._relay, args=(client, server), daemon=True).start()
            self._relay(server, client)

    def _relay(self, source: socket.socket, target: socket.socket) -> None:
        with contextlib.suppress(OSError):
            while data := source.recv(1 << 16):
                target.sendall(re.sub(rb"(?<=STAT uptime )\d+", self._aged, data))
        with contextlib.suppress(OSError):
            target.shutdown(socket.SHUT_RDWR)

    def _aged(self, uptime: re.Match[bytes]) -> bytes:
        return b"%d" % (int(uptime[0]) + self._added_seconds)

    def __enter__(self) -> Self:
        self.start()
        return self

    def __exit__(self, *_: object) -> None:
        self.stop()
