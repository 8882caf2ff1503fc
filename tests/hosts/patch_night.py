"""Three hosts run two dozen daily jobs, and reboot one after another. The first host also runs memcached.

    patch_night SIGTERM:2 SIGKILL:8

Each argument is one round of reboots: the signal that ends a host's processes, and for how many seconds the host is
down. The output is the ledger that the jobs have written, as JSON: for each group, the hosts that have run its job.
"""

import argparse
import json
import os
import random
import signal
import subprocess
import sys
import tempfile
import time
from pathlib import Path

from tests.hosts.network import Network
from tests.support.processes import ROOT
from tests.support.waiting import DEADLINE, until

HOSTS = ("host1", "host2", "host3")
STORE_PORT = 11211
SETTLE_SECONDS = 120.0
LINK_DELAY_SECONDS = 1.0
"""A host joins the network this late. The first host's new workers then usually win the elections in its new store."""
WORKERS = """
import itertools, json, logging, os, pathlib, signal, sys, threading
from politics import TokenWorker
from politics.health.local import local_report

host, store, ledger, view = sys.argv[1:]
logging.basicConfig(level=logging.INFO, format=f"%(asctime)s {host} %(message)s")

class Daily(TokenWorker):
    iteration_length = "24h"
    lease_ttl = 6

    def perform(self):
        with open(ledger, "a") as file:
            file.write(f"{self.group} {host}\\n")

def settled_term(worker):
    report = local_report(worker, worker.group)
    if report and report.status.leader and not report.status.unfinished and len(worker.peers()) == 2:
        return report.status.leader.pid, report.status.fence

def publish(terms):
    pathlib.Path(view + ".new").write_text(json.dumps(terms))
    os.replace(view + ".new", view)

stop = threading.Event()
signal.signal(signal.SIGTERM, lambda *_: stop.set())
workers = []
for on_failover, kind, number in itertools.product(("rerun", "skip"), ("plain", "sticky"), range(6)):
    group = f"{on_failover}-{kind}-{number}"
    workers.append(Daily(group=group, store=store, on_failover=on_failover, sticky=kind == "sticky"))
publish([None])
sys.stdin.read()  # the gate
for worker in workers:
    worker.start()
while not stop.wait(0.5):
    publish([settled_term(worker) for worker in workers])
for worker in workers:
    worker.stop()
"""


class Machine:
    """A host that runs a worker of every group. The first also runs the store."""

    def __init__(self, network: Network, name: str, folder: Path, checkout: str) -> None:
        self._network = network
        self._host = network.hosts[name]
        self._folder = folder
        self._checkout = checkout
        self._processes: list[subprocess.Popen[bytes]] = []

    def boot(self) -> None:
        """Start the host. Its workers wait at a gate, so that slow imports do not keep them out of the election."""
        runtime_directory = tempfile.mkdtemp(dir=self._folder)  # a reboot empties /run
        self._view = Path(runtime_directory, "view")
        environment = os.environ | {"PYTHONPATH": self._checkout, "RUNTIME_DIRECTORY": runtime_directory}
        store_address = self._network.hosts[HOSTS[0]].address
        arguments = [self._host.name, f"memcached://{store_address}:{STORE_PORT}", self._folder / "ledger", self._view]
        workers = self._start([sys.executable, "-c", WORKERS, *map(str, arguments)], environment)
        until(self._view.exists, f"the workers of {self._host.name} to reach the gate")
        self._processes = [workers]
        if self._host.address == store_address:
            store = self._start(["memcached", "-u", "root", "-l", store_address, "-p", str(STORE_PORT)], environment)
            self._processes.append(store)
        assert workers.stdin
        workers.stdin.close()
        time.sleep(LINK_DELAY_SECONDS)
        self._set_links(cut=False)

    def shut_down(self, number: signal.Signals) -> None:
        """End the workers and then the store, and leave the network."""
        for process in self._processes:
            process.send_signal(number)
            process.wait(DEADLINE)
        self._set_links(cut=True)

    @property
    def pid(self) -> int:
        """The ID of the workers' process."""
        return self._processes[0].pid

    def view(self) -> list[list[int] | None]:
        """Return each group's leader PID and fencing token. None while its job runs, or a peer or leader is missing."""
        return json.loads(self._view.read_text())

    def _start(self, command: list[str], environment: dict[str, str]) -> subprocess.Popen[bytes]:
        return subprocess.Popen(
            [*self._host.within, *command], cwd=self._folder, env=environment, stdin=subprocess.PIPE
        )

    def _set_links(self, *, cut: bool) -> None:
        for other in self._network.hosts.keys() - {self._host.name}:
            self._network.wire(self._host.name, other).cut = cut
            self._network.wire(other, self._host.name).cut = cut


def is_settled(machines: list[Machine]) -> bool:
    """Return whether all hosts agree on a live leader for every group, and no job is running."""
    first, *others = [machine.view() for machine in machines]
    live_pids = {machine.pid for machine in machines}
    return all(view == first for view in others) and all(term and term[0] in live_pids for term in first)


def patch(folder: Path, rounds: list[str], checkouts: list[str]) -> None:
    network = Network(random.Random(0))
    for name in HOSTS:
        network.add(name)
    network.start()
    machines = [Machine(network, name, folder, checkout) for name, checkout in zip(HOSTS, checkouts, strict=True)]
    for machine in machines:
        machine.boot()
    until(lambda: is_settled(machines), "the first runs", SETTLE_SECONDS)
    for reboots in rounds:
        signal_name, seconds_down = reboots.split(":")
        for name, machine in zip(HOSTS, machines, strict=True):
            machine.shut_down(signal.Signals[signal_name])
            time.sleep(float(seconds_down))
            machine.boot()
            until(
                lambda: is_settled(machines), f"every group to have a leader after the reboot of {name}", SETTLE_SECONDS
            )
    for machine in reversed(machines):
        machine.shut_down(signal.SIGKILL)


def main() -> None:
    parser = argparse.ArgumentParser()
    parser.add_argument("rounds", nargs="+")
    parser.add_argument("--checkouts", nargs=len(HOSTS), default=[str(ROOT)] * len(HOSTS), help="each host's release")
    arguments = parser.parse_args()
    runs: dict[str, list[str]] = {}
    with tempfile.TemporaryDirectory() as folder:
        patch(Path(folder), arguments.rounds, arguments.checkouts)
        for line in Path(folder, "ledger").read_text().splitlines():
            group, host = line.split()
            runs.setdefault(group, []).append(host)
    print(json.dumps(runs))


if __name__ == "__main__":
    main()
