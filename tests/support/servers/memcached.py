"""A memcached of the test's own, on a free port."""

import contextlib
import os
import shutil
import socket
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Self

from tests.support.processes import free_port
from tests.support.servers.base import Served
from tests.support.waiting import SOON

IMITATION = str(Path(__file__).with_name("fake_memcached.py"))
VERSIONS = ["1.4.39", "1.5.22", "1.6.9", "1.6.12", "1.6.20", "1.6.45"]
"""The versions of which there is an imitation."""


class Memcached(Served):
    """It forgets everything when it is killed.

    `options` go on the command line: `-m`, `1`. `host` is the address it listens on, `within` goes before the command.
    With a `version`, one of `VERSIONS`, it is an imitation of that version.
    """

    def __init__(self, *options: str, host: str = "127.0.0.1", within: Sequence[str] = (), version: str = "") -> None:
        port, self.host = free_port(), host
        if version:
            command = [sys.executable, IMITATION, version]
        else:
            program = shutil.which("memcached")
            assert program, "the tests need memcached: install it with your package manager (apt-get install memcached)"
            command = [program, "-U", "0", *(["-u", "nobody"] if os.getuid() == 0 else [])]
        super().__init__(port, [*within, *command, "-l", host, "-p", str(port), *options])

    @property
    def address(self) -> str:
        """`host:port`."""
        return f"{self.host}:{self.port}"

    @property
    def url(self) -> str:
        """What `open_register` wants."""
        return f"memcached://{self.address}"

    def answers(self) -> bool:
        """Whether it says its version, or wants a login."""
        with contextlib.suppress(OSError):
            return self.ask("version").startswith(("VERSION", "CLIENT_ERROR unauthenticated"))
        return False

    def ask(self, command: str) -> str:
        """Send one command on a connection of its own and return the first line of the answer."""
        with socket.create_connection((self.host, self.port), timeout=SOON) as connection:
            connection.sendall(command.encode() + b"\r\n")
            return connection.makefile("rb").readline().decode().strip()

    def stats(self, *what: str) -> dict[str, str]:
        """What `stats` says, or `stats settings`."""
        with socket.create_connection((self.host, self.port), timeout=SOON) as connection:
            connection.sendall(" ".join(["stats", *what]).encode() + b"\r\n")
            lines = iter(connection.makefile("rb").readline, b"END\r\n")
            return dict(line.decode().strip().split(" ", 2)[1:] for line in lines)

    def fill(self, until: str = "evictions", size: int = 1000) -> None:
        """Write items of `size` bytes until the counter `until` of `stats` has grown."""
        before, item = int(self.stats()[until]), b"0 0 %d noreply\r\n%b\r\n" % (size, b"x" * size)
        with socket.create_connection((self.host, self.port), timeout=SOON) as connection:
            for batch in range(200):
                items = (b"set fill:%d:%d:%d %b" % (size, batch, number, item) for number in range(1000))
                connection.sendall(b"".join(items) + b"version\r\n")
                while b"VERSION" not in connection.recv(1 << 20):
                    pass
                if int(self.stats()[until]) > before:
                    return
        raise AssertionError(f"{until} does not grow")

    def evict(self, key: str) -> None:
        """Write items of the size of this one until it is gone; only with `-o no_lru_maintainer,no_lru_crawler`."""
        with socket.create_connection((self.host, self.port), timeout=SOON) as connection:
            says = connection.makefile("rb")
            connection.sendall(b"get %b\r\n" % key.encode())
            if not (answer := says.readline()).startswith(b"VALUE"):
                return
            value = says.read(int(answer.split()[3]) + len(b"\r\nEND\r\n")).removesuffix(b"END\r\n")
            for batch in range(200):
                items = (
                    b"set %b:%d:%d 0 0 %d noreply\r\n%b" % (key.encode(), batch, number, len(value) - 2, value)
                    for number in range(1000)
                )
                connection.sendall(b"".join(items) + b"touch %b 0\r\n" % key.encode())
                if says.readline() == b"NOT_FOUND\r\n":
                    return
        raise AssertionError(f"{key} stays")


class MemcachedStores(Memcached):
    """The first of the servers of two stores, each of which has `size` servers."""

    def __init__(self, scheme: str = "memcached", size: int = 1, version: str = "") -> None:
        options = () if version else ("-m", "32")
        super().__init__(*options, version=version)
        self._scheme, self._size = scheme, size
        self._others = [Memcached(*options, version=version) for _ in range(2 * size - 1)]

    @property
    def url(self) -> str:
        """The URL of the first store."""
        return self._url_of([self, *self._others[: self._size - 1]])

    @property
    def other_url(self) -> str:
        """The URL of the second store."""
        return self._url_of(self._others[self._size - 1 :])

    def _url_of(self, servers: Sequence[Memcached]) -> str:
        return f"{self._scheme}://{','.join(each.address for each in servers)}"

    def __enter__(self) -> Self:
        try:
            for each in self._others:
                each.start()
            return super().__enter__()
        except BaseException:
            self.__exit__()
            raise

    def __exit__(self, *_: object) -> None:
        for each in (self, *self._others):
            each.stop()
