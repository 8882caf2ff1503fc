"""memcached servers for tests."""

import contextlib
import os
import socket
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Self

from election.stores.memcached.first_use import first_use_key
from election.stores.memcached.register import MemcachedRegister
from tests.support.processes import free_port
from tests.support.servers.base import ServerProcess, find_program
from tests.support.waiting import SOON

EMULATOR = str(Path(__file__).with_name("fake_memcached.py"))
VERSIONS = ["1.4.39", "1.5.22", "1.6.9", "1.6.12", "1.6.20", "1.6.45"]
"""The versions that `fake_memcached.py` emulates."""


class Memcached(ServerProcess):
    """A memcached server. A restart loses all data.

    `options` are command-line arguments, `host` is the listen address, and `within` is a command prefix. With a
    `version` from `VERSIONS`, the emulator runs instead of the real server.
    """

    def __init__(self, *options: str, host: str = "127.0.0.1", within: Sequence[str] = (), version: str = "") -> None:
        port, self.host = free_port(), host
        if version:
            command = [sys.executable, EMULATOR, version]
        else:
            program = find_program("memcached", "memcached")
            command = [program, "-U", "0", *(["-u", "nobody"] if os.getuid() == 0 else [])]
        super().__init__(port, [*within, *command, "-l", host, "-p", str(port), *options])

    @property
    def url(self) -> str:
        return f"memcached://{self.address}"

    def answers(self) -> bool:
        with contextlib.suppress(OSError):
            return self.ask("version").startswith(("VERSION", "CLIENT_ERROR unauthenticated"))
        return False

    def ask(self, command: str) -> str:
        """Send a command on a new connection, and return the first line of the response."""
        with socket.create_connection((self.host, self.port), timeout=SOON) as connection:
            connection.sendall(command.encode() + b"\r\n")
            return connection.makefile("rb").readline().decode().strip()

    def stats(self, *what: str) -> dict[str, str]:
        """Return the output of `stats`, or of a variant such as `stats settings`."""
        with socket.create_connection((self.host, self.port), timeout=SOON) as connection:
            connection.sendall(" ".join(["stats", *what]).encode() + b"\r\n")
            lines = iter(connection.makefile("rb").readline, b"END\r\n")
            return dict(line.decode().strip().split(" ", 2)[1:] for line in lines)

    def backdate_first_use(self) -> None:
        """Record that the server has held leases since it started, so that its `uptime` alone spares the first wait."""
        with contextlib.closing(MemcachedRegister(self.host, self.port, SOON)) as register:
            key = first_use_key(register.identity()).decode()
        assert self.ask(f"set {key} 0 0 1\r\n0") == "STORED"

    def fill(self, until: str = "evictions", size: int = 1000) -> None:
        """Write items of `size` bytes until the counter named `until` increases."""
        before, item = int(self.stats()[until]), b"0 0 %d noreply\r\n%b\r\n" % (size, b"x" * size)
        with socket.create_connection((self.host, self.port), timeout=SOON) as connection:
            for batch in range(200):
                items = (b"set fill:%d:%d:%d %b" % (size, batch, number, item) for number in range(1000))
                connection.sendall(b"".join(items) + b"version\r\n")
                while b"VERSION" not in connection.recv(1 << 20):
                    pass
                if int(self.stats()[until]) > before:
                    return
        raise AssertionError(f"{until} did not increase")

    def evict(self, key: str) -> None:
        """Write items of the same size until `key` is evicted.

        Each size class evicts separately. The size includes the key and the flags, and changes as a record is renewed.
        """
        with (
            socket.create_connection((self.host, self.port), timeout=SOON) as connection,
            connection.makefile("rb") as responses,
        ):
            for batch in range(1000):
                connection.sendall(b"mg %b s f u\r\n" % key.encode())  # `u`: this read does not count as a use
                status, *fields = responses.readline().split()
                if status == b"EN":
                    return
                size, flags = (int(field[1:]) for field in fields)
                requests = []
                for number in range(1000 * batch, 1000 * (batch + 1)):
                    filler = b"%0*d" % (len(key), number)
                    requests.append(b"set %b %d 0 %d noreply\r\n%b\r\n" % (filler, flags, size, b"x" * size))
                connection.sendall(b"".join(requests))
        raise AssertionError(f"{key} was not evicted")


class MemcachedStores(Memcached):
    """Runs two stores of `size` servers each. This object controls the first server of the first store."""

    def __init__(self, scheme: str = "memcached", size: int = 1, version: str = "") -> None:
        options = () if version else ("-m", "32")
        super().__init__(*options, version=version)
        self._scheme, self._size = scheme, size
        self._others = [Memcached(*options, version=version) for _ in range(2 * size - 1)]

    @property
    def members(self) -> list[Memcached]:
        """The servers of the first store."""
        return [self, *self._others[: self._size - 1]]

    @property
    def url(self) -> str:
        """The URL of the first store."""
        return self._url_of(self.members)

    @property
    def other_url(self) -> str:
        """The URL of the second store."""
        return self._url_of(self._others[self._size - 1 :])

    def _url_of(self, servers: Sequence[Memcached]) -> str:
        return f"{self._scheme}://{','.join(server.address for server in servers)}"

    def __enter__(self) -> Self:
        try:
            for server in self._others:
                server.start()
            return super().__enter__()
        except BaseException:
            self.__exit__()
            raise

    def __exit__(self, *_: object) -> None:
        for server in (self, *self._others):
            server.stop()
