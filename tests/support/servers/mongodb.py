"""A MongoDB server for the example of a custom store. `make mongodb` installs it, and sets `MONGOD`."""

import os
import shutil
import socket
import uuid

from tests.support.processes import free_port
from tests.support.servers.base import ServerProcess, data_directory


class MongoServer(ServerProcess):
    """A standalone server. `options` are command-line arguments."""

    def __init__(self, *options: str) -> None:
        port = free_port()
        self._directory = data_directory("mongodb")
        command = [
            os.environ["MONGOD"], "--port", str(port), "--bind_ip", self.host, "--nounixsocket",
            "--dbpath", str(self._directory), "--wiredTigerCacheSizeGB", "0.25", *options,
        ]  # fmt: skip
        super().__init__(port, command, self._directory)

    def answers(self) -> bool:
        with socket.socket() as probe:
            return probe.connect_ex((self.host, self.port)) == 0

    def new_url(self) -> str:
        """Return the URL of a new, empty database."""
        return f"mongodb://{self.address}/{uuid.uuid4().hex}"

    def lose_data(self) -> None:
        """Kill the server, and start it again without its files."""
        self.stop()
        shutil.rmtree(self._directory)
        self._directory.mkdir()
        self.start()
