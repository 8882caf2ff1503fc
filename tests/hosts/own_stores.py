"""Every type of store, run by one host for itself. Two hosts that start from the same port get the same URL.

memcached is the only server whose age politics reads, so it is the only one that has to be made old.
"""

import contextlib
import itertools
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any
from unittest import mock

from tests.support import stores
from tests.support.servers import etcd, kubernetes, mysql, postgresql, redis, zookeeper
from tests.support.servers.aged_memcached import AgedMemcached
from tests.support.waiting import until

TIMEOUT_SECONDS = 3
"""For requests to a server. The default timeouts do not outlast a 2 s stall."""


class OwnStore:
    """A store on the current host's loopback.

    Args:
        first_port: the servers take their ports from here on.
        disk: the host's own directory.
        mount_point: where the host's processes see `disk`.
    """

    url = ""

    def __init__(self, first_port: int, disk: Path, mount_point: Path) -> None:
        self.servers: list[Any] = []
        self._first_port = first_port
        self._disk = disk
        self._mount_point = mount_point
        self._stack = contextlib.ExitStack()

    def create(self) -> None:
        """Start empty servers."""
        ports = itertools.count(self._first_port)
        with contextlib.ExitStack() as patches:
            for module in (etcd, mysql, postgresql, redis, zookeeper):
                patches.enter_context(mock.patch.object(module, "free_port", ports.__next__))
            self.servers = self._start_servers(ports)

    def _start_servers(self, ports: Iterator[int]) -> list[Any]:
        """Set `url`, and return the servers that hold the data."""
        raise NotImplementedError

    def close(self) -> None:
        """Stop the servers and delete their data."""
        self._stack.close()

    def stop(self) -> None:
        """Kill the servers."""
        for server in self.servers:
            server.stop()

    def restart(self) -> None:
        """Kill one server and start it again, which loses nothing."""
        self.servers[0].stop()
        self.servers[0].start()

    def lose_data(self) -> None:
        """Restart the store without its data."""
        self.close()
        self.create()


def with_timeout(url: str) -> str:
    """Add `TIMEOUT_SECONDS` to a URL, unless it has a timeout already."""
    return url if "timeout=" in url else f"{url}?timeout={TIMEOUT_SECONDS}"


def single(run_server: Callable[[], contextlib.AbstractContextManager[Any]]) -> type[OwnStore]:
    """Return the type of store that consists of this one server."""

    class Single(OwnStore):
        def _start_servers(self, ports: Iterator[int]) -> list[Any]:
            server = self._stack.enter_context(run_server())
            self.url = with_timeout(server.url)
            return [server]

    return Single


def memcached(scheme: str, count: int) -> type[OwnStore]:
    """Return the type of store that consists of `count` memcached servers."""

    class Memcached(OwnStore):
        def _start_servers(self, ports: Iterator[int]) -> list[Any]:
            servers = [self._stack.enter_context(AgedMemcached(next(ports))) for _ in range(count)]
            self.url = with_timeout(f"{scheme}://{','.join(server.address for server in servers)}")
            return servers

        def lose_data(self) -> None:
            self.stop()
            for server in self.servers:
                server.start()

    return Memcached


class SQLite(OwnStore):
    def _start_servers(self, ports: Iterator[int]) -> list[Any]:
        self.url = f"sqlite:///{self._mount_point}/leases{next(ports)}.db"
        return []

    def lose_data(self) -> None:
        for file in self._disk.glob("leases*"):
            file.unlink(missing_ok=True)


class Sentinel(OwnStore):
    def _start_servers(self, ports: Iterator[int]) -> list[Any]:
        master = self._stack.enter_context(stores.replicated_redis())
        self._sentinel = self._stack.enter_context(redis.Sentinel(master.port))
        self.url = with_timeout(f"redis+sentinel://{self._sentinel.address}/mymaster")
        return [master]

    def fail_over(self) -> None:
        """Kill the master, and wait until the Sentinel has promoted a replica."""
        (master,) = self.servers
        with redis.Redis(port=self._sentinel.port) as sentinel:
            sentinel.sentinel_set("mymaster", "down-after-milliseconds", 1000)
            until(lambda: [each["flags"] for each in sentinel.sentinel_slaves("mymaster")] == ["slave", "slave"])
            master.stop()
            until(lambda: sentinel.sentinel_master("mymaster")["port"] != master.port)


class Kubernetes(OwnStore):
    def _start_servers(self, ports: Iterator[int]) -> list[Any]:
        cluster = self._stack.enter_context(kubernetes.Kubernetes())
        self._namespace = f"shop{self._first_port}"
        cluster.api.add_namespace(self._namespace)
        self.url = cluster.url_of(self._namespace)
        return [cluster.api]

    def lose_data(self) -> None:
        leases = f"/apis/coordination.k8s.io/v1/namespaces/{self._namespace}/leases"
        assert self.servers[0].request("DELETE", leases) == 200


STORES: dict[str, type[OwnStore]] = {
    "sqlite": SQLite,
    "memcached": memcached("memcached", 1),
    "sharded": memcached("memcached", 2),
    "quorum": memcached("quorum+memcached", 3),
    "redis": single(stores.redis),
    "sentinel": Sentinel,
    "postgresql": single(postgresql.PostgreSQLServer),
    "mysql": single(mysql.MySQLServer),
    "etcd": single(etcd.Etcd),
    "zookeeper": single(zookeeper.ZooKeeper),
}

if kubernetes.KUBERNETES_BIN:  # only `make kubernetes` installs its server
    STORES["kubernetes"] = Kubernetes
