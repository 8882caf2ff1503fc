"""A server with three networks, and two clients that each share one with it. Prints their call results as JSON.

The third network is a dead end with the same subnet on each host, like the per-node bridge of Docker Swarm. The store
is a shared file.
"""

import json
import subprocess
import sys
import tempfile

from tests.hosts.address_changes import ip
from tests.support.processes import ROOT

WIRES = [f"link add eth{number} type veth peer name eth0 netns {name}" for number, name in ((1, "one"), (2, "two"))]
NETWORKS = {
    "server": ["198.18.0.3/16 dev docker", "198.51.100.1/24 dev eth1", "203.0.113.1/24 dev eth2"],
    "one": ["198.18.0.5/16 dev docker", "198.51.100.2/24 dev eth0"],
    "two": ["203.0.113.2/24 dev eth0"],
}
SERVER = """
import sys
from discovery import Registry
from politics import Shared
class Stock:
    def count(self, times=int): return times() + 1
registry = Registry(app="shop", store=sys.argv[1])
registry.register("Stock", Stock())
with Shared("stock", Stock, store=sys.argv[1], lease_ttl=1.0) as stock:
    stock.count()
    print("ready", flush=True)
    sys.stdin.read()
"""
CLIENT = """
import sys
from discovery import Registry, serve
from politics import Shared
def six(): return 6
with Registry(store=sys.argv[1]) as registry:
    serve(six)
    print(registry.lookup("distributed://shop/Stock").count(six))
with Shared("stock", store=sys.argv[1], lease_ttl=1.0) as stock:
    print(stock.count(six))
"""


def start(host: str, code: str, store: str) -> subprocess.Popen[str]:
    command = ["ip", "netns", "exec", host, sys.executable, "-c", code, store]
    return subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, cwd=ROOT)


def main() -> None:
    """Print each client's results from a service and from a shared object."""
    subprocess.run("mount -t tmpfs none /run && mkdir /run/netns", shell=True, check=True)
    for host in NETWORKS:
        subprocess.run(["ip", "netns", "add", host], check=True)
        ip(host, "link set lo up", "link add docker type veth peer name end", "link set docker up", "link set end up")
    ip("server", *WIRES, "link set eth1 up", "link set eth2 up", "route add default dev docker")
    for host, addresses in NETWORKS.items():
        ip(host, *(["link set eth0 up"] if host != "server" else []), *(f"address add {each}" for each in addresses))
    ip("one", "route add unreachable 198.18.0.3")
    with tempfile.TemporaryDirectory() as folder:
        store = f"sqlite:///{folder}/store.db"
        server = start("server", SERVER, store)
        assert server.stdout
        assert server.stdout.readline() == "ready\n"
        clients = [start(host, CLIENT, store) for host in ("one", "two")]
        print(json.dumps([client.communicate()[0].split() for client in clients]))
        server.kill()


if __name__ == "__main__":
    main()
