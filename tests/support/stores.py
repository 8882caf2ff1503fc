"""The kinds of stores, and how the server of each is started. Whatever is promised of all stores is tested with these.

If you add a store, add a line to `KINDS`.
"""

import contextlib
import functools
import tempfile
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager
from dataclasses import dataclass
from pathlib import Path
from typing import Protocol

from tests.support.servers.base import ram_disk
from tests.support.servers.etcd import Etcd
from tests.support.servers.memcached import MemcachedStores
from tests.support.servers.mysql import MySQLServer
from tests.support.servers.postgresql import PostgreSQLServer
from tests.support.servers.redis import RedisServer
from tests.support.servers.zookeeper import ZooKeeper


class StoreServer(Protocol):
    """A server on a port of 127.0.0.1 that keeps two separate stores."""

    port: int

    @property
    def url(self) -> str:
        """The URL of the first store. It has the port."""

    @property
    def other_url(self) -> str:
        """The URL of the second store."""

    def start(self) -> object:
        """Start it on its port, with what it has kept, and wait until it answers."""

    def stop(self) -> object:
        """Kill it."""

    def restart(self) -> object:
        """Kill it and start it again."""

    def freeze(self) -> object:
        """Let it be silent, with open connections."""

    def thaw(self) -> object:
        """Let it go on."""


@dataclass(frozen=True)
class Kind:
    """A kind of store. It has either a `server` or a `url`.

    Args:
        server: makes the server. A `with` statement starts and ends it.
        url: the URL of a store without a server. `{folder}` stands for a folder of the test, and `{name}` for the name
            of one of several stores.
        shared: whether several processes can use one store.
        hints: whether it sends hints of changes.
        forgets: whether its cells are lost when its server is killed.
        quorum: whether a majority of several servers decides, of which `server` is one. Then nobody notices when that
            one is killed, and a swap may be refused while another one is under way.
    """

    server: Callable[[], AbstractContextManager[StoreServer]] | None = None
    url: str = ""
    shared: bool = True
    hints: bool = False
    forgets: bool = False
    quorum: bool = False


@contextlib.contextmanager
def redis() -> Iterator[RedisServer]:
    """Start a Redis that keeps what it has confirmed."""
    with tempfile.TemporaryDirectory(dir=ram_disk()) as folder, RedisServer(folder=Path(folder)) as server:
        yield server


KINDS = {
    "memory": Kind(url="memory://{folder.name}-{name}", shared=False, hints=True),
    "sqlite": Kind(url="sqlite:///{folder}/{name}.db"),
    "memcached": Kind(MemcachedStores, forgets=True),
    "quorum": Kind(functools.partial(MemcachedStores, "quorum+memcached", 3), quorum=True),
    "postgresql": Kind(PostgreSQLServer, hints=True),
    "mysql": Kind(MySQLServer),
    "redis": Kind(redis, hints=True),
    "etcd": Kind(Etcd, hints=True),
    "zookeeper": Kind(ZooKeeper, hints=True),
}
"""Each module in `election.stores.ADAPTERS`, and its store."""
