"""Two hosts without multicast that discover each other through memcached. Prints the results as JSON.

This process routes between their subnets and runs the memcached.
"""

import json
import subprocess
import sys
from functools import partial
from pathlib import Path
from typing import Any

from tests.support.processes import ROOT
from tests.support.servers.memcached import Memcached
from tests.support.waiting import until

HEARTBEAT = 0.5
PROVIDER = f"""
import sys
from discovery import Registry
from politics import TokenWorker
class Echo:
    def echo(self, value): return value
class Mailer(TokenWorker):
    group, store, lease_ttl, iteration_length = "mailer", sys.argv[1], 1, 1
    def perform(self, term): pass
registry = Registry("cloud", store=sys.argv[1], heartbeat={HEARTBEAT})
registry.register("Echo", Echo())
Mailer().process()
"""
CALLER = """
import sys
from discovery import Registry
with Registry(store=sys.argv[1]) as registry:
    print(registry.lookup("distributed://cloud/Echo", timeout=20).echo("hi"))
"""


def ip(host: str, *commands: str) -> None:
    """Run `ip` commands on a host, or in this namespace if `host` is empty."""
    subprocess.run(
        ["ip", *(["-n", host] if host else []), "-batch", "-"], input="\n".join(commands), text=True, check=True
    )


def python(host: str, *arguments: str) -> subprocess.Popen[str]:
    """Start Python on a host."""
    command = ["ip", "netns", "exec", host, "env", f"POLITICS_HEARTBEAT={HEARTBEAT}", sys.executable, *arguments]
    return subprocess.Popen(command, stdout=subprocess.PIPE, text=True, cwd=ROOT)


def politics(*arguments: str) -> Any:
    """Run a `politics` command on the second host and return its JSON output."""
    return json.loads(python("two", "-m", "politics", *arguments, "--json").communicate()[0])


def main() -> None:
    """Print what the second host discovers, and wait for the service to expire after its provider is killed."""
    subprocess.run("mount -t tmpfs none /run && mkdir /run/netns", shell=True, check=True)
    Path("/proc/sys/net/ipv4/ip_forward").write_text("1")
    ip("", "link set lo up")
    for host, subnet in (("one", "198.51.100"), ("two", "203.0.113")):
        ip("", f"netns add {host}", f"link add {host} type veth peer name eth0 netns {host}", f"link set {host} up")
        ip("", f"address add {subnet}.1/24 dev {host}")
        ip(host, "link set lo up", "link set eth0 up", f"address add {subnet}.2/24 dev eth0")
        ip(host, f"route add default via {subnet}.1")
    with Memcached(host="198.51.100.1") as memcached:
        store = "--store", memcached.url
        provider = python("one", "-c", PROVIDER, memcached.url)
        called = python("two", "-c", CALLER, memcached.url).communicate()[0].strip()
        services = [each["url"] for each in politics("services", *store)]
        groups = partial(politics, "status", *store)
        leaders = until(lambda: [each["pid"] for row in groups() for each in row["members"] if each["leads"]])
        by_multicast = politics("services")
        provider.kill()
        until(lambda: not politics("services", *store), "the service to expire")
        found = {"called": called, "services": services, "leader": leaders == [provider.pid]}
        print(json.dumps(found | {"by_multicast": by_multicast}))


if __name__ == "__main__":
    main()
