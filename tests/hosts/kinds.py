"""The stores that a cluster can use: how to start their servers, and which faults they tolerate."""

import contextlib
import functools
import os
import shutil
import signal
import socket
import subprocess
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Protocol

from redis import Redis, RedisError

from tests.support.processes import free_port
from tests.support.servers.kubernetes import ApiServer
from tests.support.servers.memcached import Memcached
from tests.support.waiting import DEADLINE, SOON, until


class Server(Protocol):
    """A server on one of the hosts."""

    port: int

    def start(self) -> object:
        """Start the server and wait until it accepts connections."""

    def stop(self) -> None:
        """Kill the server."""

    def restart(self) -> None:
        """Kill the server, and start it again on the same port with its persisted data."""

    def freeze(self) -> None:
        """Make the server unresponsive without closing its connections."""

    def thaw(self) -> None:
        """Undo `freeze`."""


@dataclass(frozen=True)
class Kind:
    """A kind of store.

    Args:
        server: The server's name in fault names.
        url: The store URL. `{}` is replaced by the server addresses, and `{folder}` by the run's directory.
        make: Creates a server from its host's command prefix, its address for workers, its address for this process,
            and a data directory.
        servers: The number of servers, each on a separate host.
        volatile: A server loses its data when killed, and can be flushed or forced to evict (memcached).
        restarts_quickly: A restart takes less than a lease, so the leader survives it.
        replicated: One server is the master, and the others replicate it asynchronously (`SentinelHost`).
        lock_threads: How many threads take locks in each process. Few, if the store does not combine their requests.
        locks_per_second: The rate of arrivals in `backlog`. If the store combines requests, it must do so to keep up.
        delays_new_names: The first lock with each name waits for one lease.
    """

    server: str
    url: str
    make: Callable[[Sequence[str], str, str, Path], Server]
    servers: int = 1
    volatile: bool = False
    restarts_quickly: bool = False
    replicated: bool = False
    lock_threads: int = 16
    locks_per_second: int = 16
    delays_new_names: bool = False


def memcached(within: Sequence[str], address: str, direct_address: str, folder: Path) -> Memcached:
    """Return a small memcached that evicts the oldest item first, regardless of reads."""
    small = ["-m", "2", "-o", "no_lru_maintainer,no_lru_crawler", "-u", "root"]
    both = ["-l", address] if address != direct_address else []
    return Memcached(*small, *both, host=direct_address, within=within)


class Program:
    """A server and its child processes. The `prepare` commands run once, before the first start."""

    def __init__(
        self, within: Sequence[str], direct_address: str, port: int, command: list[str], *prepare: list[str]
    ) -> None:
        self.port = port
        self._direct_address, self._command, self._prepare = direct_address, [*within, *command], prepare
        self._process: subprocess.Popen[bytes] | None = None

    def start(self) -> None:
        while self._prepare:
            subprocess.run(self._prepare[0], check=True, stdout=subprocess.DEVNULL)
            self._prepare = self._prepare[1:]
        until(self._is_listening, f"a response from {' '.join(self._command)}")

    def _is_listening(self) -> bool:
        # A server may exit when it finds the leftovers of a killed one, so start it again if needed.
        if self._process is None or self._process.poll() is not None:
            quiet = {"stdin": subprocess.DEVNULL, "stdout": subprocess.DEVNULL, "stderr": subprocess.DEVNULL}
            self._process = subprocess.Popen(self._command, cwd="/", **quiet)
        with contextlib.suppress(OSError):
            socket.create_connection((self._direct_address, self.port), timeout=SOON).close()
            return True
        return False

    def stop(self) -> None:
        """Kill all processes, as a power failure would."""
        self._signal(signal.SIGKILL)
        if self._process:
            self._process.wait(DEADLINE)
        self._process = None

    def restart(self) -> None:
        self.stop()
        self.start()

    def freeze(self) -> None:
        self._signal(signal.SIGSTOP)

    def thaw(self) -> None:
        self._signal(signal.SIGCONT)

    def _signal(self, number: signal.Signals) -> None:
        for pid in process_tree(self._process.pid) if self._process else ():
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, number)


def process_tree(pid: int) -> list[int]:
    """Return a process ID followed by the IDs of its descendants."""
    parents: dict[int, list[int]] = {}
    for file in Path("/proc").glob("[0-9]*/stat"):
        with contextlib.suppress(OSError):
            parent = int(file.read_text().rpartition(")")[2].split()[1])
            parents.setdefault(parent, []).append(int(file.parent.name))
    found = [pid]
    for each in found:
        found += parents.get(each, [])
    return found


def program(name: str, *folders: str | Path) -> str:
    """Return the path of an executable. Raises `AssertionError` if it is not installed."""
    found = shutil.which(name, path=os.pathsep.join([os.environ["PATH"], *map(str, folders)]))
    assert found, f"{name} is not installed: sh tests/tools/install.sh"
    return found


def redis(within: Sequence[str], address: str, direct_address: str, folder: Path) -> Program:
    """Return a Redis that syncs every write to disk before responding."""
    port = free_port()
    kept = ["--save", "", "--appendonly", "yes", "--appendfsync", "always", "--dir", str(folder)]
    open_to_all = ["--bind", *{address, direct_address}, "--protected-mode", "no"]
    return Program(within, direct_address, port, [program("redis-server"), "--port", str(port), *open_to_all, *kept])


class SentinelHost:
    """A Redis without persistence and its Sentinel, which workers connect to. The first host starts as the master."""

    port, redis_port = 26379, 6379
    FIRST_MASTER = "198.51.100.1"
    PERIODS_MS = ("ping-period", 100, "ask-period", 100, "publish-period", 200, "info-period", 300, "tilt-period", 500)
    """Sentinel's defaults would take 10 s to notice a replica, and 8 s to demote an old master."""

    def __init__(self, within: Sequence[str], address: str, direct_address: str, folder: Path) -> None:
        self.address, self._direct_address = address, direct_address
        both = [f"bind {address} {direct_address}", "protected-mode no", f"dir {folder}"]
        server = ['save ""', "repl-diskless-sync-delay 0"]
        if address != self.FIRST_MASTER:
            server.append(f"replicaof {self.FIRST_MASTER} {self.redis_port}")
        sentinel = [
            f"sentinel monitor mymaster {self.FIRST_MASTER} {self.redis_port} 2",
            "sentinel down-after-milliseconds mymaster 700",
            "sentinel failover-timeout mymaster 1500",
        ]

        def configured(port: int, lines: list[str], *options: str) -> Program:
            file = folder / f"{port}.conf"  # both programs rewrite theirs, so roles survive a restart
            file.write_text("\n".join([f"port {port}", *both, *lines, ""]))
            return Program(within, direct_address, port, [program("redis-server"), str(file), *options])

        self._redis, self._sentinel = configured(self.redis_port, server), configured(self.port, sentinel, "--sentinel")
        self.freeze, self.thaw = self._redis.freeze, self._redis.thaw

    def start(self) -> None:
        self._redis.start()
        self._sentinel.start()
        self.ask("SENTINEL", "DEBUG", *self.PERIODS_MS, port=self.port)

    def stop(self) -> None:
        self._redis.stop()
        self._sentinel.stop()

    def restart(self) -> None:
        self.stop()
        self.start()

    def ask(self, *command: object, port: int = redis_port) -> Any:
        """Send a command to Redis, bypassing the switch, and return its response."""
        with Redis(self._direct_address, port, socket_timeout=SOON, decode_responses=True, protocol=2) as client:
            return client.execute_command(*command)

    def replicas(self) -> int:
        """Return the number of synchronized replicas that follow this server."""
        listed = [each for each in self.ask("INFO", "replication").values() if isinstance(each, dict)]
        return len({each["ip"] for each in listed if each["state"] == "online" and each["lag"] < 2})

    def is_ready_for(self, master: "SentinelHost") -> bool:
        """Return whether this Sentinel knows `master`, both replicas and both other Sentinels, and is idle."""
        with contextlib.suppress(RedisError):
            state = self.ask("SENTINEL MASTER", "mymaster", port=self.port)
            known = state["ip"], state["flags"], state["num-slaves"], state["num-other-sentinels"]
            return known == (master.address, "master", 2, 2)
        return False


def settled_master(servers: Sequence[SentinelHost]) -> SentinelHost:
    """Wait until both replicas follow one master and all Sentinels agree, and return that master."""

    def find() -> SentinelHost | None:
        master = next((server for server in servers if server.replicas() == 2), None)
        return master if master and all(server.is_ready_for(master) for server in servers) else None

    master = until(find, "one master with two replicas")
    assert master
    return master


def postgresql(within: Sequence[str], address: str, direct_address: str, folder: Path) -> Program:
    """Return a PostgreSQL without authentication, run as an unprivileged user."""
    port, data = free_port(), str(folder / "data")
    binaries = sorted(Path("/usr/lib/postgresql").glob("*/bin"))
    user = ["setpriv", "--reuid=postgres", "--regid=postgres", "--clear-groups"] if os.getuid() == 0 else []
    if user:
        for each in (folder.parent, folder):
            each.chmod(0o711)
        shutil.chown(folder, "postgres")
    init = [*user, program("initdb", *binaries), "-D", data, "-U", "postgres", "-A", "trust", "--no-sync"]
    trust = ["sh", "-c", f"echo 'host all all all trust' >> {data}/pg_hba.conf"]
    settings = [
        f"port={port}",
        f"listen_addresses={','.join({address, direct_address})}",
        f"unix_socket_directories={folder}",
        "shared_buffers=16MB",
    ]
    command = [*user, program("postgres", *binaries), "-D", data]
    command += [part for each in settings for part in ("-c", each)]
    return Program(within, direct_address, port, command, init, trust)


def mysql(within: Sequence[str], address: str, direct_address: str, folder: Path) -> Program:
    """Return a MariaDB without passwords, run as an unprivileged user."""
    port, data, first = free_port(), folder / "data", folder / "first.sql"
    user = ["setpriv", "--reuid=nobody", "--regid=nogroup", "--clear-groups"] if os.getuid() == 0 else []
    if user:
        for each in (folder.parent, folder):
            each.chmod(0o711)
        shutil.chown(folder, "nobody", "nogroup")
    first.write_text("CREATE DATABASE IF NOT EXISTS politics;\nGRANT ALL ON politics.* TO politics IDENTIFIED BY '';\n")
    first.chmod(0o644)
    both = [f"--datadir={data}", f"--tmpdir={folder}", "--innodb-log-file-size=8M", "--skip-name-resolve"]
    init = [*user, program("mariadb-install-db"), "--no-defaults", *both, "--skip-test-db"]
    command = [*user, program("mariadbd", "/usr/sbin"), "--no-defaults", *both, f"--port={port}"]
    command += [
        f"--bind-address={','.join({address, direct_address})}",
        f"--socket={folder}/socket",
        f"--init-file={first}",
    ]
    return Program(within, direct_address, port, command, init)


def etcd(within: Sequence[str], address: str, direct_address: str, folder: Path) -> Program:
    """Return a single-member etcd cluster."""
    port = free_port()
    client = ",".join({f"http://{address}:{port}", f"http://{direct_address}:{port}"})
    peer = f"http://127.0.0.1:{free_port()}"
    command = [program("etcd"), "--name", "one", "--data-dir", str(folder / "data"), "--log-level", "error"]
    command += ["--listen-client-urls", client, "--advertise-client-urls", f"http://{address}:{port}"]
    command += ["--listen-peer-urls", peer, "--initial-advertise-peer-urls", peer, "--initial-cluster", f"one={peer}"]
    return Program(within, direct_address, port, [*command, "--heartbeat-interval", "10", "--election-timeout", "100"])


def zookeeper(within: Sequence[str], address: str, direct_address: str, folder: Path) -> Program:
    """Return a standalone ZooKeeper with a small heap."""
    port, settings = free_port(), folder / "zoo.cfg"
    lines = {"tickTime": 200, "dataDir": folder / "data", "clientPort": port, "admin.enableServer": "false"}
    settings.write_text("".join(f"{key}={value}\n" for key, value in lines.items()))
    start = program("zkServer.sh", "/usr/share/zookeeper/bin")
    environment = ["env", f"ZOO_LOG_DIR={folder}", "JVMFLAGS=-Xmx64m -XX:TieredStopAtLevel=1"]
    return Program(within, direct_address, port, [*environment, start, "start-foreground", str(settings)])


class Kubernetes(ApiServer):
    """An API server. Its etcd runs on the same host, and is killed with it."""

    def __init__(self, within: Sequence[str], address: str, direct_address: str, folder: Path) -> None:
        self._etcd = etcd(within, address, direct_address, folder)
        super().__init__(folder, f"http://{address}:{self._etcd.port}", within, address, direct_address)

    def start(self) -> "Kubernetes":
        self._etcd.start()
        super().start()
        self.add_namespace("default")
        return self

    def stop(self, how: signal.Signals = signal.SIGKILL) -> None:
        super().stop(how)
        self._etcd.stop()


def no_server(within: Sequence[str], address: str, direct_address: str, folder: Path) -> Server:
    raise AssertionError("this store has no server")


_memcacheds = functools.partial(Kind, "memcached", make=memcached, volatile=True, restarts_quickly=True)
KINDS = {
    "memcached": _memcacheds(url="memcached://{}"),
    "quorum": _memcacheds(url="quorum+memcached://{}", servers=3, locks_per_second=6, delays_new_names=True),
    "sqlite": Kind("file", "sqlite:///{folder}/store.db", no_server, servers=0, lock_threads=2),
    "redis": Kind("redis", "redis://{}/0", redis, restarts_quickly=True),
    "sentinel": Kind("redis", "redis+sentinel://{}/mymaster", SentinelHost, servers=3, replicated=True),
    "postgresql": Kind("postgresql", "postgresql://postgres@{}/postgres", postgresql),
    "mysql": Kind("mysql", "mysql://politics@{}/politics", mysql),
    "etcd": Kind("etcd", "etcd://{}", etcd),
    "zookeeper": Kind("zookeeper", "zookeeper://{}", zookeeper),
    "kubernetes": Kind(
        "apiserver",
        "kubernetes://?kubeconfig={folder}/store/worker.kubeconfig&timeout=1",
        Kubernetes,
        lock_threads=2,
        locks_per_second=1,
        delays_new_names=True,
    ),
}
"""The valid values of `make chaos STORE=…`."""
