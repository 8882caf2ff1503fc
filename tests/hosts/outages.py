"""Random stories of a job that never checks its term, on real partitions and outages: `make outages`.

    python -m tests.hosts.outages --stories 30 --seed 0 --store redis

Each story has three hosts in network namespaces, with default settings apart from a short lease and `grace`. Its seed
chooses the kind of worker, how it is started, the shape of the job (see `outage_app`), and three events: a partition,
an outage, and one more of any kind. The judge reads only the job's ledger. Two runs must never take turns in it, and
the work must go on after each event.
"""

import argparse
import functools
import os
import random
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import NamedTuple

from tests.hosts import network
from tests.hosts.kinds import KINDS
from tests.hosts.store_network import start_store_network
from tests.support.interleaving import Entry, overlaps
from tests.support.waiting import until

LEASE_SECONDS = 3.0
HOSTS = ("host1", "host2", "host3")
STORES = [name for name, kind in KINDS.items() if kind.servers == 1 and name != "kubernetes"]
WORKER_KINDS = ("worker", "scheduler", "shards", "buckets")
STARTS = ("politics run", "process", "embedded")
EMBEDDED_SHAPES = ("loop", "nested_loop", "command")
"""Only the end of the process stops the other shapes."""
SHAPES = (*EMBEDDED_SHAPES, "one_step", "pool")
OUTAGES = ("store_down", "store_frozen")
EVENTS = ("partition", *OUTAGES, "crash", "deployment", "deployment")


class Plan(NamedTuple):
    kind: str
    start: str
    shape: str
    events: list[str]

    def __str__(self) -> str:
        return f"{self.kind}, {self.start}, {self.shape}: {', '.join(self.events)}"


def plan_for(seed: int) -> Plan:
    """Return this seed's plan. Twelve consecutive seeds start each kind of worker in each way."""
    rng = random.Random(seed)
    start = STARTS[seed % len(STARTS)]
    shape = rng.choice(EMBEDDED_SHAPES if start == "embedded" else SHAPES)
    events = ["partition", rng.choice(OUTAGES), rng.choice(EVENTS)]
    rng.shuffle(events)
    return Plan(WORKER_KINDS[seed % len(WORKER_KINDS)], start, shape, events)


class Hosts:
    """A store and three hosts, whose service managers restart the application. Each event is a method."""

    def __init__(self, folder: Path, plan: Plan, store: str, rng: random.Random) -> None:
        self._folder = folder
        self._plan = plan
        self._rng = rng
        self._network, self._server, self._url = start_store_network(store, HOSTS, folder)
        self._processes = dict[str, subprocess.Popen[bytes]]()
        shutil.copy(Path(__file__).with_name("outage_app.py"), folder / "app.py")
        (folder / "ledger").touch()

    def ledger(self) -> list[Entry]:
        lines = (self._folder / "ledger").read_text().split("\n")[:-1]
        return [Entry(*line.split()) for line in lines]

    def wait_for_writes(self, matches: Callable[[Entry], bool] = lambda _entry: True) -> Entry:
        """Return the next matching line of the ledger."""
        known = len(self.ledger())

        def find() -> Entry | None:
            self._restart_exited()
            time.sleep(0.1)
            return next(filter(matches, self.ledger()[known:]), None)

        return until(find, "the work to go on")

    def wait(self, shortest: float, longest: float) -> None:
        """Let a random number of leases pass."""
        end = time.monotonic() + self._rng.uniform(shortest, longest) * LEASE_SECONDS
        while time.monotonic() < end:
            self._restart_exited()
            time.sleep(0.1)

    def partition(self, busy: Entry) -> None:
        others = [name for name in self._network.hosts if name != busy.host]
        wires = [self._network.wire(*ends) for other in others for ends in ((busy.host, other), (other, busy.host))]
        for wire in wires:
            wire.cut = True
        self.wait_for_writes(lambda entry: entry.work == busy.work and entry.host != busy.host)
        self.wait(0.1, 0.5)
        for wire in wires:
            wire.cut = False

    def store_down(self, _busy: Entry) -> None:
        self._server.stop()
        self.wait(0.6, 2)
        self._server.start()

    def store_frozen(self, _busy: Entry) -> None:
        self._server.freeze()
        self.wait(0.6, 2)
        self._server.thaw()

    def crash(self, busy: Entry) -> None:
        os.killpg(self._processes[busy.host].pid, signal.SIGKILL)

    def deployment(self, busy: Entry) -> None:
        process = self._processes[busy.host]
        process.terminate()
        until(lambda: process.poll() is not None, "the worker to exit")

    def _restart_exited(self) -> None:
        for name in HOSTS:
            if name not in self._processes or self._processes[name].poll() is not None:
                self._processes[name] = self._start(self._network.hosts[name])

    def _start(self, host: network.Host) -> "subprocess.Popen[bytes]":
        plan = self._plan
        environment = os.environ | {
            "KIND": plan.kind,
            "START": plan.start,
            "SHAPE": plan.shape,
            "HOST": host.name,
            "LEASE_SECONDS": str(LEASE_SECONDS),
            "POLITICS_STORE": self._url,
            "POLITICS_INTERFACES": host.address,
        }
        arguments = ["-m", "politics", "run", "app.py"] if plan.start == "politics run" else ["app.py"]
        with (self._folder / f"{host.name}.log").open("a") as log:
            command = [*host.within, sys.executable, *arguments]
            return subprocess.Popen(command, cwd=self._folder, env=environment, stderr=log, start_new_session=True)


def play(folder: Path, seed: int, store: str) -> None:
    """Play one story inside the namespaces, and print each fault of its ledger. Its processes end with this one."""
    plan = plan_for(seed)
    hosts = Hosts(folder, plan, store, random.Random(seed))
    try:
        for event in plan.events:
            hosts.wait_for_writes()
            hosts.wait(0.3, 1)
            getattr(hosts, event)(hosts.wait_for_writes())
        hosts.wait(2, 2)  # long enough for a successor to start
        hosts.wait_for_writes()
    except AssertionError as error:
        print(error)
    for fault in overlaps(hosts.ledger()):
        print(fault)


def faults_of(seed: int, store: str) -> list[str]:
    """Play one story in new namespaces, and return what went wrong. The logs of a story that fails are kept."""
    folder = tempfile.mkdtemp(prefix="politics-outages-")
    arguments = [f"--seed={seed}", f"--store={store}", f"--inside={folder}"]
    faults = network.inside("tests.hosts.outages", *arguments, seconds=300).splitlines()
    if faults:
        return [*faults, f"its ledger and logs are in {folder}"]
    shutil.rmtree(folder)
    return []


def main() -> int:
    """Run the command line. Return 1 if a story has failed."""
    parser = argparse.ArgumentParser(description="Look for overlapping runs of a job that never checks its term.")
    parser.add_argument("--stories", type=int, default=30)
    parser.add_argument("--seed", type=int, default=0, help="the first story's seed")
    parser.add_argument("--store", choices=STORES, default="memcached")
    parser.add_argument("--parallel", type=int, default=3, help="how many stories to play at a time")
    parser.add_argument("--inside", type=Path, help=argparse.SUPPRESS)
    arguments = parser.parse_args()
    if arguments.inside:
        play(arguments.inside, arguments.seed, arguments.store)
        return 0
    seeds = range(arguments.seed, arguments.seed + arguments.stories)
    failures = 0
    with ThreadPoolExecutor(arguments.parallel) as pool:
        results = pool.map(functools.partial(faults_of, store=arguments.store), seeds)
        for seed, faults in zip(seeds, results, strict=True):
            print(f"{'BROKEN' if faults else 'ok'}: seed {seed}: {plan_for(seed)}", *faults, sep="\n    ", flush=True)
            failures += bool(faults)
    print(f"{failures} of {len(seeds)} stories failed on {arguments.store}")
    return int(failures > 0)


if __name__ == "__main__":
    sys.exit(main())
