"""An etcd server or cluster for tests."""

import contextlib
import json
import os
import shutil
import subprocess
import urllib.error
import urllib.request
from collections.abc import Iterator
from pathlib import Path

from tests.support.processes import free_port
from tests.support.servers.base import ServerProcess, data_directory, find_program
from tests.support.waiting import DEADLINE, until


class Etcd(ServerProcess):
    """One etcd member. Its data survives a restart.

    `options` are command-line arguments. `cluster` is the value of `--initial-cluster`, and `peer` the peer port.
    """

    def __init__(self, *options: str, name: str = "one", peer: int = 0, cluster: str = "") -> None:
        program = find_program("etcd", "etcd-server")
        port, self.name = free_port(), name
        directory = data_directory("etcd")
        self.data = directory / "data"
        self.peer_url = f"http://127.0.0.1:{peer or free_port()}"
        address = f"127.0.0.1:{port}"
        command = [
            "env", "GOMAXPROCS=1",  # avoids thread wake-ups on every request
            program, "--name", name, "--data-dir", str(self.data), "--log-level", "error",
            "--listen-client-urls", f"http://{address}", "--advertise-client-urls", f"http://{address}",
            "--listen-peer-urls", self.peer_url, "--initial-advertise-peer-urls", self.peer_url,
            # Even a single member waits for one election timeout before it becomes leader.
            "--heartbeat-interval", "50" if cluster else "10", "--election-timeout", "500" if cluster else "100",
            "--initial-cluster", cluster or f"{name}={self.peer_url}", *options,
        ]  # fmt: skip
        super().__init__(port, command, directory)

    @property
    def url(self) -> str:
        return f"etcd://{self.address}"

    @property
    def other_url(self) -> str:
        """A separate store in the same cluster."""
        return f"{self.url}/other"

    def answers(self) -> bool:
        """Return whether the member is healthy, which requires a cluster leader."""
        try:
            with urllib.request.urlopen(f"http://{self.address}/health", timeout=0.5) as answer:
                return b"true" in answer.read()
        except OSError, urllib.error.URLError:
            return False

    def control(self, *command: str) -> str:
        """Run `etcdctl`, and return its output."""
        program = find_program("etcdctl", "etcd-client")
        environment = {"ETCDCTL_API": "3", "PATH": os.environ["PATH"], "ETCDCTL_ENDPOINTS": self.address}
        done = subprocess.run([program, *command], env=environment, capture_output=True, text=True, timeout=DEADLINE)
        assert done.returncode == 0, done.stderr
        return done.stdout

    def leads(self) -> bool:
        """Return whether this member is the cluster leader."""
        (endpoint,) = json.loads(self.control("endpoint", "status", "-w", "json"))
        return bool(endpoint["Status"]["leader"] == endpoint["Status"]["header"]["member_id"])

    def save(self, path: Path) -> None:
        """Save a snapshot to a file."""
        self.control("snapshot", "save", str(path))

    def restore(self, path: Path) -> None:
        """Restart from a snapshot, with the same name, address and cluster token."""
        self.stop()
        shutil.rmtree(self.data)
        about = ["--name", self.name, "--initial-cluster", f"{self.name}={self.peer_url}"]
        where = ["--initial-advertise-peer-urls", self.peer_url, "--data-dir", str(self.data)]
        self.control("snapshot", "restore", str(path), *about, *where)
        self.start()


@contextlib.contextmanager
def cluster(size: int) -> Iterator[list[Etcd]]:
    """Run a cluster of `size` members."""
    peers = {f"member{number}": free_port() for number in range(size)}
    names = ",".join(f"{name}=http://127.0.0.1:{port}" for name, port in peers.items())
    members = [Etcd(name=name, peer=port, cluster=names) for name, port in peers.items()]
    try:
        for member in members:
            member.launch()
        for member in members:
            until(member.answers)
        yield members
    finally:
        for member in members:
            member.__exit__()
