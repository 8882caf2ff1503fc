"""A service on one host, observed from another across a partition and its repair. Prints the results as JSON."""

import json
import random
import subprocess
import sys

from tests.hosts.network import Host, Network
from tests.support.harness import ROOT
from tests.support.programs.token_worker import now

HEARTBEAT = 1.0
PROVIDER = f"""
import sys, threading
from discovery import Registry
from tests.support.programs.token_worker import now
class Echo:
    def echo(self, value): return value
registry = Registry("hosts", heartbeat={HEARTBEAT})
registry.register("First", Echo())
print(now(), flush=True)
registry.register("Echo", Echo(), shared=True)
threading.Event().wait()
"""
LISTENER = """
from discovery import Registry
from tests.support.programs.token_worker import now
watch = Registry().watch(("hosts", "Echo", None, None))
print("listening", flush=True)
for change in watch:
    print(now(), change.kind, flush=True)
"""
CALLER = """
from discovery import Registry
from tests.support.programs.token_worker import now
begun = now()
with Registry() as registry:
    assert registry.lookup("distributed://hosts/Echo", timeout=10).echo("hi") == "hi"
    with registry.borrow("Echo") as echo:
        assert echo.echo("hi") == "hi"
    print(now() - begun)
"""
WORKER = """
from politics import TokenWorker
TokenWorker(group="mailer", store="memory://", lease_ttl=1).process(lambda: print("ran", flush=True))
"""


DOCTOR = """
import sys
from politics.cli import main
sys.argv = ["politics", "doctor", "--store", "memory://", "--json"]
main()
"""


def run(host: Host, code: str) -> subprocess.Popen[str]:
    command = [*host.within, sys.executable, "-u", "-c", code]
    return subprocess.Popen(command, stdout=subprocess.PIPE, text=True, cwd=ROOT)


def line(process: subprocess.Popen[str]) -> list[str]:
    """Return the words of the next output line."""
    assert process.stdout
    return process.stdout.readline().split()


def multicast_finding(doctor: subprocess.Popen[str]) -> str:
    """Return the multicast finding of `politics doctor`."""
    return str(next(each["text"] for each in json.loads(doctor.communicate()[0]) if each["subject"] == "multicast"))


def time_of(listener: subprocess.Popen[str], change: str) -> float:
    """Return when the listener saw this change, skipping the zero to two changes that an earlier loan causes."""
    while (words := line(listener))[1] != change:
        pass
    return float(words[0])


def main() -> None:
    """Print the duration of each step, and the doctor's finding on both hosts."""
    network = Network(random.Random(1))
    one, two = network.add("one"), network.add("two")
    network.start()
    listener = run(two, LISTENER)
    line(listener)
    provider = run(one, PROVIDER)
    registered = float(line(provider)[0])
    discovered = time_of(listener, "added")
    cold = float(line(run(two, CALLER))[0])
    doctors = [multicast_finding(each) for each in [run(host, DOCTOR) for host in (one, two)]]
    wires = network.wire("one", "two"), network.wire("two", "one")
    cut = now()
    for wire in wires:
        wire.cut = True
    gone = time_of(listener, "removed")
    for wire in wires:
        wire.cut = False
    healed = now()
    back = time_of(listener, "added")
    took = {"warm": discovered - registered, "cold": cold, "removed": gone - cut, "added": back - healed}
    line(run(one, WORKER))
    doctors.append(multicast_finding(run(two, DOCTOR)))
    print(json.dumps({"seconds": took, "doctors": doctors}), flush=True)


if __name__ == "__main__":
    main()
