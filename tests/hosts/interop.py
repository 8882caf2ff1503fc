"""Today's beacon on one host; Avahi and released versions on another. Prints what each side saw, as JSON."""

import json
import random
import subprocess
import sys

from tests.hosts.browsers import line, start, start_avahi
from tests.hosts.network import Network

PEER = """
import sys
from discovery import Beacon
with Beacon(period=0.5) as beacon:
    beacon.browse("peer", lambda change, seen: print(change, seen.properties["by"], seen.properties["step"]))
    announcement = beacon.announce("peer", {"by": sys.argv[1], "step": "0"})
    for step in sys.stdin:
        announcement.update({"by": sys.argv[1], "step": step.strip()})
"""
DNSSD = """
import sys
from discovery import Beacon
from discovery.beacon.dnssd import browse
from tests.support.waiting import until
with Beacon() as beacon:
    beacon.publish("_http._tcp", "Shop", 8080, {"path": "/"})
    (printer,) = until(lambda: browse("_ipp._tcp"))
    print(printer.name, printer.addresses[0], printer.port, printer.properties["rp"])
    sys.stdin.read()
"""


def observe(watcher, host, tree, name, *, kill):
    """Start, update and stop a peer that runs the packages in `tree`; return the events the watcher logs for it."""
    peer = start(host, "env", f"--chdir={tree}", sys.executable, "-uc", PEER, name)
    events = [line(watcher, f"added {name}")]
    print(1, file=peer.stdin, flush=True)
    events.append(line(watcher, f"changed {name}"))
    peer.kill() if kill else peer.stdin.close()
    events.append(line(watcher, f"removed {name}"))
    peer.wait()
    return [event.replace(f" {name}", "") for event in events]


def main(*released):
    network = Network(random.Random(1))
    one, two = network.add("one"), network.add("two")
    network.start()
    for command in ("link add docker0 up type bridge", "address add 203.0.113.1/24 dev docker0"):
        subprocess.run([*one.within, "ip", *command.split()], check=True)
    start_avahi(two)
    start(two, "avahi-publish", "--service", "Printer", "_ipp._tcp", "631", "rp=ipp/print")
    avahi = start(two, "avahi-browse", "--resolve", "--parsable", "_http._tcp")
    ours = start(one, sys.executable, "-uc", DNSSD)
    seen = {"avahi": line(avahi, "=").split(";")[7:], "browsed": line(ours), "events": []}
    for tree in released:
        for watching, announcing in ((".", tree), (tree, ".")):
            watcher = start(one, "env", f"--chdir={watching}", sys.executable, "-uc", PEER, "watcher")
            seen["events"].append(observe(watcher, two, announcing, "stopped", kill=False))
            seen["events"].append(observe(watcher, two, announcing, "killed", kill=True))
            watcher.communicate()
    print(json.dumps(seen), flush=True)


if __name__ == "__main__":
    main(*sys.argv[1:])
