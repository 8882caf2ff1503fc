"""The hosts of a story, and its events. Run this module through `play`, which gives it namespaces of its own.

The hosts `one` and `two` each run a provider of `Prices`. The provider on `one` also owns a `url=` device, `Printer`,
and a Python object, `Plotter`. The client and the borrowers run on `desk`. Each device always has a waiting borrower,
which shows when the device is lent again.
"""

import contextlib
import itertools
import json
import os
import random
import signal
import subprocess
import sys
import time
import uuid
from pathlib import Path

from tests.hosts.network import Network
from tests.hosts.prefork import ForkServer
from tests.hosts.stories import actors
from tests.hosts.stories.judge import CALL_SECONDS, SOON_SECONDS, Ledger, handovers
from tests.support import warm
from tests.support.processes import ROOT
from tests.support.programs.token_worker import Diary, now
from tests.support.servers.memcached import Memcached
from tests.support.waiting import DEADLINE, until

DEVICES = ("Printer", "Plotter")
OUTAGE_SECONDS = 2.0
FIXED_STORY = """
    reboot_address_last one, settle, pause 2, restart one, restart_store, cut one, borrower_exits Printer,
    use_proxies, new_address one, settle, freeze one,
    use_proxies, new_address one, fail_health_check one, settle, use_proxies, borrower_exits Plotter,
    start_slow_calls, crash one, reboot_address_first one, borrower_exits Printer, borrower_is_killed Printer
"""


def random_story(rng):
    """Return four rounds, each with two or three events and then a use of the proxies or of a device."""
    steps = []
    for _ in range(4):
        if rng.random() < 0.25:
            steps.append("start_slow_calls")
        for _ in range(rng.randint(2, 3)):
            provider = rng.choice(["one", "one", "one", "two"])
            host = rng.choice([provider, provider, "desk"])
            kinds = ("restart", "crash", "freeze", "fail_health_check", "reboot_address_first", "reboot_address_last")
            events = [f"{kind} {provider}" for kind in kinds]
            events += [f"new_address {provider}", f"new_address {host}", f"cut {host}", "restart_store"]
            steps += [rng.choice(events), rng.choice(["pause 0", "pause 1", "pause 4", "settle"])]
        leaves = rng.choice(["borrower_exits"] * 3 + ["borrower_is_killed", "borrower_exits_during_cut"])
        steps += rng.sample(["use_proxies", f"{leaves} {rng.choice(DEVICES)}"], rng.randint(1, 2))
    return ", ".join(steps)


class Lab:
    """The hosts and their processes. Each step of a story is a method."""

    def __init__(self, folder, transport, packages):
        self.folder = folder
        self.packages = packages
        self.diary = Diary(folder / "ledger")
        self.diary.path.touch()
        self._file = self.diary.path.open("rb")
        self._unfinished_line = b""
        self._ledger = Ledger()
        self.numbers = itertools.count(10)
        self.processes = {}
        self.providers = {}  # the name of each host's provider
        self.borrowers = {device: [] for device in DEVICES}  # those that have not left, with the waiting one last
        self.network = Network(random.Random(0))
        self.addresses = {host: self.network.add(host).address for host in ("one", "two", "desk", "store")}
        for host in self.addresses:
            (folder / host).mkdir()
            (folder / host / "boot_id").write_text(str(uuid.uuid4()))
        self.store = None
        self.store_url = ""
        if transport == "store":
            host = self.network.hosts["store"]
            options = ("-u", "root", "-l", host.address)
            self.store = Memcached(*options, host=self.network.connect("store"), within=host.within)
            self.store.start()
            self.store_url = f"memcached://{host.address}:{self.store.port}"
        self.network.start()
        for host in ("one", "two"):
            self.start_provider(host)
        self.client = self.start("client", "desk")

    def play(self, story):
        """Play the steps, and then wait until the judge can decide every call and loan."""
        self.diary.write("lab", "story", steps=" ".join(story.split()))
        self.call("lookup", DEADLINE)
        self.queue_borrowers()
        until(lambda: len(self.read().all("claim")) >= len(DEVICES), "the first loans")
        for step in story.split(","):
            self.queue_borrowers()
            method, *arguments = step.split()
            getattr(self, method)(*arguments)
        self.use_proxies()
        self.wait_for_calls()
        while any(not each.lent_again and now() < each.deadline for each in handovers(self.read())):
            time.sleep(0.5)
        self.diary.write("lab", "end")
        statuses = {name: process.poll() for name, process in self.processes.items()}
        expected = {None, 0, -signal.SIGKILL, -signal.SIGTERM}  # a restart can come before `serve_forever` has begun
        assert {*statuses.values()} <= expected, f"an actor has failed: {statuses}"

    # Events

    def restart(self, host):
        with self.event("restart", host):
            self.stop(self.providers[host], signal.SIGTERM)
            self.start_provider(host)

    def crash(self, host):
        with self.event("crash", host):
            self.stop(self.providers[host], signal.SIGKILL)
            self.start_provider(host)

    def reboot_address_first(self, host):
        with self.event("reboot", host):
            self.power_cycle(host)
            self.add_address(host)
            self.start_provider(host)

    def reboot_address_last(self, host):
        with self.event("reboot", host):
            self.power_cycle(host)
            self.start_provider(host)
            self.add_address(host)

    def new_address(self, host):
        with self.event("new address", host):
            self.remove_address(host)
            self.addresses[host] = f"198.51.100.{next(self.numbers)}"
            self.add_address(host)

    def cut(self, host):
        with self.event("cut", host), self.unplugged(host):
            time.sleep(OUTAGE_SECONDS)

    def freeze(self, host):
        """Freeze a provider until three batches of calls have ended: one before, one just after and one long after."""
        process = self.processes[self.providers[host]]
        with self.event("freeze", host):
            self.start_slow_calls()
            process.send_signal(signal.SIGSTOP)
            for _ in range(2):
                self.call(0, 0)
                self.wait_for_calls()
            process.send_signal(signal.SIGCONT)

    def fail_health_check(self, host):
        """Make a provider unhealthy until the proxies are next used, unless the other provider already is."""
        if not any(self.folder.glob("*/unhealthy")):
            (self.folder / host / "unhealthy").touch()

    def restart_store(self):
        if self.store:
            with self.event("store restart", "store"):
                self.store.restart()

    def pause(self, seconds):
        time.sleep(float(seconds))

    def settle(self):
        """Wait until the client has heard where the devices' owner is now."""
        batch = str(next(self.numbers))
        self.cue(self.client, batch, "hear", self.providers["one"], self.addresses["one"])
        until(lambda: self.read().first("heard", batch=batch), "the client to hear of the owner")

    # Uses

    def start_slow_calls(self):
        """Start calls that are still running at the next event."""
        batch = self.call(OUTAGE_SECONDS, 0)

        def have_started(ledger):
            begun = {each["call"] for event in ("ran", "ended") for each in ledger.all(event)}
            return begun >= {f"{batch}.{number}" for number in range(ledger.first("batch", batch=batch)["size"])}

        self.wait(have_started, SOON_SECONDS)

    def use_proxies(self):
        """Call the kept proxies. While a provider is unhealthy, repeat that until they have left it or are late."""
        for flag in self.folder.glob("*/unhealthy"):
            (healthy,) = (name for host, name in self.providers.items() if host != flag.parent.name)
            until(lambda flag=flag: self.read().unhealthy_since(self.providers[flag.parent.name], now()), "the check")
            deadline = now() + SOON_SECONDS
            while True:
                is_late = now() > deadline
                batch = self.call(0, CALL_SECONDS + 1)
                answers = {each["answer"] for each in self.read().all("ended") if each["call"].startswith(f"{batch}.")}
                if is_late or answers == {healthy}:
                    break
                time.sleep(1)
            flag.unlink()
        self.call("lookup", CALL_SECONDS + 1)

    def borrower_exits(self, device):
        for name in self.take_holders(device):
            self.leave(name, self.providers["one"], self.addresses["one"])
        self.wait_for_next_loan(device)

    def borrower_exits_during_cut(self, device):
        with self.event("cut", "desk"), self.unplugged("desk"):
            for name in self.take_holders(device):
                self.leave(name)

    def borrower_is_killed(self, device):
        for name in self.take_holders(device):
            self.diary.write(name, "left", killed=True)  # on its behalf
            self.stop(name, signal.SIGKILL)
        self.wait_for_next_loan(device)

    # Processes and hosts

    def start(self, role, host, *arguments):
        """Start an actor, wait until it is ready, and return its name."""
        name = f"{host}/{next(self.numbers)}"
        command = [*actors.COMMAND, role, name, str(self.folder), self.store_url, *arguments]
        packages = self.packages.get(role, str(ROOT))
        if role in self.packages:  # not from the fork server, which has imported this checkout
            environment = os.environ | {"PYTHONPATH": str(ROOT)}
            self.processes[name] = subprocess.Popen(command, cwd=packages, env=environment, stdin=subprocess.PIPE)
        else:
            self.processes[name] = warm.Popen(command, stdin=subprocess.PIPE)
        until(lambda: self.read().first("ready", who=name), f"the {role} {name}")
        assert self.read().first("started", who=name)["packages"] == packages
        return name

    def start_provider(self, host):
        self.providers[host] = self.start("provider", host)

    def stop(self, name, number):
        self.processes[name].send_signal(number)
        self.processes[name].wait(DEADLINE)

    def cue(self, name, *words):
        os.write(self.processes[name].stdin.fileno(), " ".join(map(str, words)).encode() + b"\n")

    def call(self, argument, wait_seconds):
        """Cue a batch of calls, wait a limited time for it to end, and return its number."""
        batch = str(next(self.numbers))
        self.cue(self.client, batch, argument)
        until(lambda: self.read().first("batch", batch=batch), f"the calls of batch {batch}")
        self.wait(lambda ledger: ledger.first("batch ended", batch=batch), wait_seconds)
        return batch

    def queue_borrowers(self):
        for device, names in self.borrowers.items():
            if not names or self.read().first("borrowed", who=names[-1]):
                names.append(self.start("borrower", "desk", device))

    def take_holders(self, device):
        """Return the borrowers in their block, for the caller to end. All but the last have lost their loan."""
        *holders, waiter = self.borrowers[device]
        self.borrowers[device] = [waiter]
        return holders

    def leave(self, name, *owner):
        self.cue(name, *owner)
        self.processes[name].wait(2 * DEADLINE)

    def wait_for_calls(self):
        self.wait(lambda ledger: len(ledger.all("batch")) == len(ledger.all("batch ended")), CALL_SECONDS + 1)

    def wait_for_next_loan(self, device):
        self.wait(lambda ledger: ledger.first("borrowed", who=self.borrowers[device][-1]), SOON_SECONDS + 1)

    def power_cycle(self, host):
        """End the provider without a word to its peers. The host comes back with a new boot ID and no address."""
        with self.unplugged(host):
            self.stop(self.providers[host], signal.SIGKILL)
            self.remove_address(host)
            (self.folder / host / "boot_id").write_text(str(uuid.uuid4()))
            time.sleep(OUTAGE_SECONDS)

    def remove_address(self, host):
        subprocess.run(["ip", "-n", host, "address", "flush", "dev", "eth0"], check=True)

    def add_address(self, host):
        subprocess.run(["ip", "-n", host, "address", "add", f"{self.addresses[host]}/24", "dev", "eth0"], check=True)

    @contextlib.contextmanager
    def unplugged(self, host):
        others = [other for other in self.addresses if other != host]
        wires = [self.network.wire(*pair) for other in others for pair in ((host, other), (other, host))]
        for wire in wires:
            wire.cut = True
        yield
        for wire in wires:
            wire.cut = False

    @contextlib.contextmanager
    def event(self, kind, host):
        """Note an event in the ledger, so that the judge knows which of the manual's limits apply."""
        began = now()
        yield
        self.diary.write("lab", "event", kind=kind, host=host, began=began)

    def read(self):
        """Return the ledger, with the lines that have been completed since the last call."""
        *lines, self._unfinished_line = (self._unfinished_line + self._file.read()).split(b"\n")
        for line in lines:
            self._ledger.add(json.loads(line))
        return self._ledger

    def wait(self, condition, seconds):
        """Wait a limited time for something that the manual promises. The judge decides whether it was late."""
        deadline = now() + seconds
        while not condition(self.read()) and now() < deadline:
            time.sleep(0.2)


def main(folder, transport, seed, packages):
    ForkServer()
    story = FIXED_STORY if seed is None else random_story(random.Random(seed))
    Lab(Path(folder), transport, packages).play(story)


if __name__ == "__main__":
    main(**json.loads(sys.argv[1]))
