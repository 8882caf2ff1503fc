"""One host forges announcements. Prints which of them the beacons on another host accept, as JSON."""

import random
import subprocess
import sys

from tests.hosts.network import Network
from tests.hosts.services import line
from tests.support.harness import ROOT

ROUTED_ADDRESS = "203.0.113.1"
"""An address that the receiving host reaches only through a router."""
VICTIM = """
import json, sys
from discovery import Beacon
from tests.support.waiting import until
heard = {}
def listen(interfaces):
    beacon = Beacon(interfaces).start()
    seen = heard[",".join(interfaces or ["all"])] = set()
    beacon.browse("forged", lambda change, sighting: seen.add(sighting.properties["by"]))
    return beacon
beacons = [listen(each) for each in (None, ["198.51.100.2"], ["127.0.0.1"])]
print("listening", flush=True)
sys.stdin.readline()
beacons.append(Beacon(["127.0.0.1", "198.51.100.2"]).start())
beacons[-1].announce("forged", {"by": "the last"})
near = "198.51.100.1 to 224.0.0.251"  # takes another path than the last announcement, so it may be slower
until(lambda: all("the last" in seen for seen in heard.values()) and near in heard["all"] & heard["198.51.100.2"])
print(json.dumps({name: sorted(seen) for name, seen in heard.items()}), flush=True)
"""
FORGER = """
import secrets, socket, sys
from tests.support.packets import announcement, packet, sender
for number in range(10):
    for source in ("198.51.100.1", sys.argv[1]):
        for target in ("224.0.0.251", "198.51.100.2"):
            text = announcement("forged-" + secrets.token_hex(8), {"by": f"{source} to {target}"}, address=source)
            with sender("198.51.100.1") as sock:
                sock.bind((source, 0))
                sock.sendto(packet([text]), (target, 5353))
"""


def main() -> None:
    """Print the announcements that each beacon accepted, keyed by the beacon's interfaces."""
    network = Network(random.Random(1))
    one, two = network.add("one"), network.add("two")
    network.start()
    for command in (
        f"-n one address add {ROUTED_ADDRESS}/32 dev lo",
        f"-n two route add {ROUTED_ADDRESS}/32 via {one.address}",
    ):
        subprocess.run(["ip", *command.split()], check=True)
    victim = subprocess.Popen(
        [*two.within, sys.executable, "-u", "-c", VICTIM],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        text=True,
        cwd=ROOT,
    )
    line(victim)
    subprocess.run([*one.within, sys.executable, "-c", FORGER, ROUTED_ADDRESS], cwd=ROOT, check=True)
    assert victim.stdin
    print(file=victim.stdin, flush=True)
    print(" ".join(line(victim)), flush=True)


if __name__ == "__main__":
    main()
