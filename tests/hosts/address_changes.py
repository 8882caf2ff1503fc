"""A host whose network appears late and keeps changing. Prints the addresses at which a neighbour reaches it."""

import json
import subprocess
import sys
from collections.abc import Iterator

from tests.support.processes import ROOT

PERIOD = 0.4
BEACON = f"""
import sys
from discovery import Beacon
with Beacon(period={PERIOD}) as beacon:
    beacon.browse("host", lambda _, heard: print(heard.properties["name"], heard.source, *heard.addresses, flush=True))
    beacon.announce("host", {{"name": sys.argv[1]}})
    sys.stdin.read()
"""
PROVIDER = f"""
import sys
from discovery import Registry
class Stock:
    def count(self): return 7
with Registry("one", heartbeat={PERIOD}) as registry:
    registry.register("Stock", Stock())
    sys.stdin.read()
"""
CALLER = """
import sys
from discovery import Registry
from discovery.errors import DiscoveryError
from discovery.remote import address_of
with Registry(timeout=2.0) as registry:
    for line in sys.stdin:  # the expected address
        while True:
            try:
                stock = registry.lookup("distributed://one/Stock")
                if stock.count() == 7 and address_of(stock).host == line.strip():
                    break
            except DiscoveryError:  # the old address is still cached
                pass
        print(flush=True)
"""
STEPS = (
    ["address add 198.51.100.1/26 dev eth0", "route add 198.51.100.64/26 dev eth0"],
    ["address flush dev eth0", "address add 2001:db8:1::1/64 dev eth0 nodad"],
    ["address flush dev eth0", "address add 198.51.100.129/32 dev eth0", "route add 198.51.100.64/26 dev eth0"],
    [
        "link delete eth0",
        *(
            command
            for number in range(30)  # more than the twenty groups that one socket may join
            for command in (
                f"link add docker{number} type bridge",
                f"link set docker{number} up",
                f"address add 198.18.{number}.1/24 dev docker{number}",
            )
        ),
        "link add eth0 type veth peer name eth0 netns two",
        "link set eth0 up",
        "address add 198.51.100.193/26 dev eth0",
        "route add 198.51.100.64/26 dev eth0",
    ],
)
"""The changes on host `one`: DHCP, IPv6 only, a separate subnet, and a recreated interface."""
NEIGHBOUR_SETUP = [
    "link set eth0 up",
    "address add 198.51.100.65/26 dev eth0",
    "address add 2001:db8:1::2/64 dev eth0 nodad",
    "route add 198.51.100.0/24 dev eth0",
]


def ip(host: str, *commands: str) -> None:
    """Run `ip` commands on a host."""
    subprocess.run(["ip", "-n", host, "-batch", "-"], input="\n".join(commands), text=True, check=True)


def start(host: str, code: str = BEACON) -> subprocess.Popen[str]:
    """Run a script on a host until its stdin closes. By default it is a beacon that announces the host's name."""
    command = ["ip", "netns", "exec", host, sys.executable, "-u", "-c", code, host]
    return subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, cwd=ROOT)


def sightings(listener: subprocess.Popen[str], name: str) -> Iterator[list[str]]:
    """Yield the source and advertised addresses from each sighting of a host."""
    assert listener.stdout
    for line in listener.stdout:
        host, *rest = line.rstrip("\n").split(" ")
        if host == name:
            yield rest


def main() -> None:
    """After each step, call the service on `one` and record its source and advertised addresses. Print them as JSON."""
    subprocess.run("mount -t tmpfs none /run && mkdir /run/netns", shell=True, check=True)
    for host in ("one", "two"):
        subprocess.run(["ip", "netns", "add", host], check=True)
        ip(host, "link set lo up")
    ip("one", "link add eth0 type veth peer name eth0 netns two", "link set eth0 up")
    ip("two", *NEIGHBOUR_SETUP)
    one, two = start("one"), start("two")
    provider, caller = start("one", PROVIDER), start("two", CALLER)
    assert caller.stdin
    assert caller.stdout
    seen, found = sightings(two, "one"), list[list[str]]()
    next(sightings(one, "one"))  # the beacon has started without a network
    for step in STEPS:
        ip("one", *step)
        if "link delete eth0" in step:
            ip("two", *NEIGHBOUR_SETUP)
        found.append(next(each for each in seen if each[0].startswith(("198.51.100.", "2001:")) and each not in found))
        print(found[-1][0], file=caller.stdin, flush=True)
        assert caller.stdout.readline() == "\n"
    for process in (one, two, provider, caller):
        process.kill()
    print(json.dumps(found))


if __name__ == "__main__":
    main()
