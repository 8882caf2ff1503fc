"""Two machines in a cloud, and what each finds through the memcached of the leases, in JSON.

We route between their networks, so no multicast passes, and we have the memcached.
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
    """Run these commands of `ip` on a machine; "": on ours."""
    subprocess.run(
        ["ip", *(["-n", host] if host else []), "-batch", "-"], input="\n".join(commands), text=True, check=True
    )


def python(host: str, *arguments: str) -> subprocess.Popen[str]:
    """Python on that machine."""
    command = ["ip", "netns", "exec", host, "env", f"POLITICS_HEARTBEAT={HEARTBEAT}", sys.executable, *arguments]
    return subprocess.Popen(command, stdout=subprocess.PIPE, text=True, cwd=ROOT)


def politics(*arguments: str) -> Any:
    """What a command of ours prints on the second machine."""
    return json.loads(python("two", "-m", "politics", *arguments, "--json").communicate()[0])


def main() -> None:
    """Print what the second machine finds while the first one lives, and what is left when it was killed."""
    subprocess.run("mount -t tmpfs none /run && mkdir /run/netns", shell=True, check=True)
    Path("/proc/sys/net/ipv4/ip_forward").write_text("1")
    ip("", "link set lo up")
    for number, host in enumerate(("one", "two"), 1):
        ip("", f"netns add {host}", f"link add {host} type veth peer name eth0 netns {host}", f"link set {host} up")
        ip("", f"address add 10.{number}.0.1/24 dev {host}")
        ip(host, "link set lo up", "link set eth0 up", f"address add 10.{number}.0.2/24 dev eth0")
        ip(host, f"route add default via 10.{number}.0.1")
    with Memcached(host="10.1.0.1") as memcached:
        store = "--store", memcached.url
        provider = python("one", "-c", PROVIDER, memcached.url)
        called = python("two", "-c", CALLER, memcached.url).communicate()[0].strip()
        services = [each["url"] for each in politics("services", *store)]
        groups = partial(politics, "status", *store)
        leaders = until(lambda: [each["pid"] for row in groups() for each in row["members"] if each["leads"]])
        by_multicast = politics("services")
        provider.kill()
        until(lambda: not politics("services", *store), "the end of the dead")
        found = {"called": called, "services": services, "leader": leaders == [provider.pid]}
        print(json.dumps(found | {"by_multicast": by_multicast}))


if __name__ == "__main__":
    main()
