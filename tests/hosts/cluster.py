"""A store on dedicated hosts, three worker hosts, and their shared event log (`diary`)."""

import contextlib
import functools
import itertools
import json
import os
import random
import signal
import subprocess
import sys
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any

from tests.hosts.kinds import Kind
from tests.hosts.network import Network
from tests.hosts.prefork import ForkServer, enter_namespace
from tests.hosts.report import DRIFT, TTL
from tests.released import PREVIOUS, packages_of
from tests.support import warm
from tests.support.harness import ROOT
from tests.support.processes import read_proc
from tests.support.programs.token_worker import Diary, now
from tests.support.waiting import DEADLINE, until

GROUP = "pork"
WORKER = "tests.hosts.worker"
RELEASED_CROWD = "last release"
"""The name of the process that takes locks with the last release."""
CLAIM_FRESH_SECONDS = 0.15
"""A worker counts as the leader for this many seconds after a claim. Leaders log a claim every 20 ms."""


class Cluster:
    """The hosts and their processes. On exit, it stops them and lists any that remain in `surviving_processes`."""

    def __init__(
        self,
        folder: Path,
        rng: random.Random,
        kind: Kind,
        fork_server: ForkServer,
        program: str = WORKER,
        **options: Any,
    ) -> None:
        self._program = program
        self.rng, self.kind, self._fork_server = rng, kind, fork_server
        # The switch draws a random number per frame, so it needs a separate generator to keep the faults reproducible.
        self.network = Network(random.Random(rng.random()))
        hosts = [self.network.add(f"store{number or ''}") for number in range(kind.servers)]
        self.stores = [host.name for host in hosts]
        self.workers = [self.network.add(f"host{number}").name for number in (1, 2, 3)]
        direct_addresses = [self.network.connect(name) for name in self.stores]
        self.network.start()
        self.servers: list[Any] = []
        for host, direct_address in zip(hosts, direct_addresses, strict=True):
            (place := folder / host.name).mkdir()
            self.servers.append(kind.make(host.within, host.address, direct_address, place))
        self.diary = folder / "diary"
        self.diary.touch()
        self.events: list[dict[str, Any]] = []
        self.surviving_processes: list[str] = []
        self._file = self.diary.open("rb")
        self._rest = b""
        self._last: dict[str, Any] = {"t": 0.0, "who": "host1/0"}
        addresses = [f"{host.address}:{server.port}" for host, server in zip(hosts, self.servers, strict=True)]
        self.url = kind.url.format(",".join(addresses), folder=folder)
        self._options = {"store": self.url, "group": GROUP, "lease_ttl": TTL, "grace": 2.0} | options
        self._processes: dict[str, subprocess.Popen[bytes]] = {}
        self.fast_failover = bool(options.get("fast_failover"))
        self._names: dict[str, str] = {}
        self._started = 0
        self._released_crowd: subprocess.Popen[bytes] | None = None

    def __enter__(self) -> "Cluster":
        for server in self.servers:
            server.start()
        self.start(*self.workers)
        until(lambda: self.leader(), "a first leader")
        if threads := self._options.get("lock_threads"):
            self._start_released_crowd(threads)
        return self

    def _start_released_crowd(self, threads: int) -> None:
        """Let the last release compete for the locks. It shares the last host's network, and is never killed."""
        command = [sys.executable, "-m", "tests.hosts.crowd", str(self.diary), RELEASED_CROWD, self.url, str(threads)]
        self._released_crowd = subprocess.Popen(
            command,
            cwd=packages_of(PREVIOUS),  # which precedes PYTHONPATH
            env=os.environ | {"PYTHONPATH": str(ROOT)},
            preexec_fn=functools.partial(enter_namespace, self.workers[-1]),
        )

    def __exit__(self, *_: object) -> None:
        if self._released_crowd:
            self._released_crowd.kill()
            self._released_crowd.wait()
        self.stop_workers()
        for server in self.servers:
            server.stop()
        self._fork_server.end()
        self.read()
        self._file.close()
        others = (int(entry.name) for entry in Path("/proc").iterdir() if entry.name.isdecimal())
        commands = (read_proc(Path(f"/proc/{pid}/cmdline")).replace("\0", " ") for pid in others if pid != os.getpid())
        self.surviving_processes = list(filter(None, commands))  # zombies have an empty command line

    def start(self, *hosts: str) -> None:
        """Start a worker on each of these hosts that has none, and wait until all of them campaign."""
        started = []
        for host in hosts:
            if self.alive(host):
                continue
            self._started += 1
            started.append(name := f"{host}/{self._started}")
            worker = [sys.executable, "-m", self._program, str(self.diary), name, json.dumps(self._options)]
            environment = os.environ | {"POLITICS_INTERFACES": self.network.hosts[host].address}
            # The first two hosts share their crash marks, like containers on one machine.
            (marks := self.diary.parent / ("marks" if host in self.workers[:2] else "other marks")).mkdir(exist_ok=True)
            environment["RUNTIME_DIRECTORY"] = str(marks)
            enter_host = functools.partial(enter_namespace, host)
            self._names[host] = name
            self._processes[host] = warm.Popen(worker, cwd=ROOT, env=environment, preexec_fn=enter_host)
        until(lambda: all(self.seen("log", who=name) for name in started), f"{started} to campaign")

    def stop_workers(self) -> None:
        """Shut down every worker, and wait for it."""
        for process in self._processes.values():
            process.send_signal(signal.SIGCONT)
            process.send_signal(signal.SIGTERM)
        for process in self._processes.values():
            with contextlib.suppress(subprocess.TimeoutExpired):
                process.wait(DEADLINE)

    def alive(self, host: str) -> bool:
        return host in self._processes and self._processes[host].poll() is None

    def signal(self, host: str, number: signal.Signals) -> "subprocess.Popen[bytes]":
        """Send a signal to the host's worker, and return its process."""
        process = self._processes[host]
        if number == signal.SIGKILL and self.fast_failover:
            Diary(self.diary).write(self._names[host], "killed")
        process.send_signal(number)
        if number == signal.SIGKILL:
            process.wait()
        return process

    def end(self, process: "subprocess.Popen[bytes]") -> None:
        """Wait for a worker that was asked to stop, resuming it if it is paused."""
        process.send_signal(signal.SIGCONT)
        process.wait(DEADLINE)

    def leader(self) -> str | None:
        """Return the host whose worker currently claims leadership."""
        self.read()
        return self._last["who"].split("/")[0] if now() - self._last["t"] < CLAIM_FRESH_SECONDS else None

    def latest_leader(self) -> str:
        """Return the host of the current or most recent leader."""
        return self.leader() or str(self._last["who"].split("/")[0])

    def random_standby(self) -> str:
        """Return a random host other than the leader's."""
        leader = self.latest_leader()
        return self.rng.choice([host for host in self.workers if host != leader])

    def random_servers(self, number: int) -> list[Any]:
        """Return a random sample of the store's servers."""
        return self.rng.sample(self.servers, number)

    def host_of(self, server: Any) -> str:
        """Return the name of a server's host."""
        return self.stores[self.servers.index(server)]

    @property
    def worker(self) -> str:
        """The name of the current or most recent leader."""
        return str(self._last["who"])

    @property
    def fence(self) -> int:
        """The fencing token of the current or most recent leader."""
        return int(self._last["fence"])

    def has_leader_since(self, t: float) -> bool:
        """Return whether there is a leader whose lease was written after `t`."""
        return self.leader() is not None and self._last["until"] > t + TTL * (1 - DRIFT)

    def seen(self, event: str, **fields: Any) -> bool:
        """Return whether the log has a matching event."""
        self.read()
        wanted = {"event": event} | fields
        return any(wanted.items() <= entry.items() for entry in self.events)

    def read(self) -> None:
        """Read new events from the log."""
        *lines, self._rest = (self._rest + self._file.read()).split(b"\n")
        for event in map(json.loads, lines):
            self.events.append(event)
            if "until" in event and event["t"] > self._last["t"]:
                self._last = event

    def set_store_latency(self, seconds: float) -> None:
        """Set the one-way latency between the workers and the store, which remains when a fault is repaired."""
        for worker, store in itertools.product(self.workers, self.stores):
            self.network.wire(worker, store).latency = seconds
            self.network.wire(store, worker).latency = seconds

    @contextlib.contextmanager
    def degrade_links(
        self, some: Sequence[str], others: Sequence[str], both_ways: bool = True, **how: Any
    ) -> Iterator[None]:
        """Apply `Wire` settings to the links from `some` to `others`, and in reverse if `both_ways` is set."""
        pairs = list(itertools.product(some, others))
        pairs += [(other, one) for one, other in pairs if both_ways]
        for pair in pairs:
            vars(self.network.wire(*pair)).update(how)
        try:
            yield
        finally:
            for pair in pairs:
                vars(self.network.wire(*pair)).update({"cut": False, "loss": 0.0, "delay": 0.0})
