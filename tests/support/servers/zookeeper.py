"""A standalone ZooKeeper server for tests. Set `$ZOOKEEPER_CLASSPATH` to run another version."""

import contextlib
import os
import shutil
import socket
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from kazoo.client import KazooClient

from tests.support.processes import free_port
from tests.support.servers.base import ServerProcess, data_directory, find_program

LIBRARIES = "/usr/share/java/zookeeper.jar:/usr/share/zookeeper/*:/opt/homebrew/opt/zookeeper/libexec/lib/*"
"""The class path. Debian's jar lists its dependencies; scanning all of /usr/share/java would slow the start."""


class ZooKeeper(ServerProcess):
    """A server whose data survives a restart. `max_connections` is per client address; 0 means no limit."""

    def __init__(self, max_connections: int = 0) -> None:
        java = find_program("java", "zookeeper")
        port = free_port()
        directory = data_directory("zookeeper")
        self.data = directory / "data"
        self.data.mkdir()
        config = directory / "zoo.cfg"
        lines = {
            "dataDir": self.data, "clientPort": port, "clientPortAddress": "127.0.0.1", "tickTime": 500,
            "admin.enableServer": "false", "4lw.commands.whitelist": "ruok,srvr", "maxClientCnxns": max_connections,
        }  # fmt: skip
        config.write_text("".join(f"{key}={value}\n" for key, value in lines.items()))
        command = [
            java, "-Xmx96m", "-Xshare:auto", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC",
            "-Dzookeeper.jmx.log4j.disable=true",
            "-Dzookeeper.preAllocSize=64", "-cp", os.environ.get("ZOOKEEPER_CLASSPATH", LIBRARIES),
            "org.apache.zookeeper.server.quorum.QuorumPeerMain", str(config),
        ]  # fmt: skip
        super().__init__(port, command, directory)

    @property
    def url(self) -> str:
        return f"zookeeper://{self.address}"

    @property
    def other_url(self) -> str:
        """A separate store on the same server."""
        return f"{self.url}/other/one"

    def answers(self) -> bool:
        with contextlib.suppress(OSError), socket.create_connection(("127.0.0.1", self.port), 0.5) as connection:
            connection.sendall(b"srvr")
            return b"Mode:" in connection.makefile("rb").read()
        return False

    def save(self, path: Path) -> None:
        """Copy the data directory to `path`."""
        shutil.copytree(self.data, path)

    def restore(self, path: Path) -> None:
        """Restart from a copy made by `save`."""
        self.stop()
        shutil.rmtree(self.data)
        shutil.copytree(path, self.data)
        self.start()


@contextlib.contextmanager
def raw_client(server: ZooKeeper) -> Iterator[Any]:
    kazoo = KazooClient(server.address)
    kazoo.start()
    try:
        yield kazoo
    finally:
        kazoo.stop()
        kazoo.close()
