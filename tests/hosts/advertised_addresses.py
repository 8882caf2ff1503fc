"""A host with three networks. Prints the addresses that it advertises, as JSON.

The networks are a NAT to the Internet with the same address on every host, a LAN with the store, and a Docker bridge.
"""

import os
import subprocess
import sys

from tests.hosts.address_changes import ip
from tests.support.processes import ROOT

SCRIPT = """
import json
from discovery.addresses import advertised_hosts
print(json.dumps([advertised_hosts(), advertised_hosts(toward=["203.0.113.10"]),
advertised_hosts(toward=["172.17.0.2"])]))
"""


def main() -> None:
    """Print the addresses with no store, with a store on the LAN, and with a store in a container."""
    subprocess.run("mount -t tmpfs none /run && mkdir /run/netns && ip netns add one", shell=True, check=True)
    for name, address in (("eth0", "198.51.100.15/24"), ("eth1", "203.0.113.11/24")):
        ip("one", f"link add {name} type veth peer name {name}x", f"link set {name} up", f"link set {name}x up")
        ip("one", f"address add {address} dev {name}")
    ip("one", "link add docker0 type bridge", "link add veth0 type veth peer name veth1")
    ip(
        "one",
        "link set veth0 master docker0",
        "link set docker0 up",
        "address add 172.17.0.1/16 dev docker0",
        "route add default via 198.51.100.2",
    )
    command = ["ip", "netns", "exec", "one", sys.executable, "-c", SCRIPT]
    print(subprocess.run(command, cwd=ROOT, env=os.environ, capture_output=True, text=True, check=True).stdout)


if __name__ == "__main__":
    main()
