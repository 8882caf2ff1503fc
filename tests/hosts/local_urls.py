"""Services with loopback and wildcard URLs, used on their own host and another, by this and the previous release.

The other host runs unrelated servers on the same ports. Prints what each client got, and the provider's log, as JSON.
"""

import json
import os
import random
import subprocess
import sys
import tempfile

from tests.hosts.network import Host, Network
from tests.released import PREVIOUS, packages_of
from tests.support.processes import ROOT

SERVE = """
import http.server, sys, threading
from discovery import Registry
registry = Registry(sys.argv[2], store=sys.argv[1] or None, heartbeat=1).start()

def serve(host, port, text):
    class Handler(http.server.BaseHTTPRequestHandler):
        def do_GET(self):
            self.send_response(200)
            self.end_headers()
            self.wfile.write(text.encode())
        def log_message(self, *args): pass
    threading.Thread(target=http.server.ThreadingHTTPServer((host, port), Handler).serve_forever, daemon=True).start()
"""
UNRELATED = f"""{SERVE}
for port in (8080, 8081, 8082):
    serve("", port, "unrelated")
print(flush=True)
sys.stdin.read()
"""
PROVIDER = f"""{SERVE}
if registry.app == "new":
    serve("", 8080, "provider")
    serve("127.0.0.1", 8081, "provider")
registry.register("Open", url="http://localhost:8080", shared=True, check="/health")
registry.register("Wildcard", url="http://0.0.0.0:8080", shared=True)
registry.register("Closed", url="http://127.0.0.1:8081", shared=True)
registry.register("Late", url="http://localhost:8082", shared=True)
if registry.app == "new":
    serve("127.0.0.1", 8082, "provider")
    while not registry._publisher.offers["Late"].scope:
        threading.Event().wait(0.01)
    registry._transport.settle()
print(flush=True)
sys.stdin.read()
"""
CLIENT = f"""{SERVE}
import json, httpx
from discovery.errors import ServiceNotFound
from discovery.http import Transport
from tests.support.waiting import until

def borrow(url):
    with registry.borrow(url, timeout=None) as address:
        return address

def attempt(action, url):
    try:
        return action(url)
    except (ServiceNotFound, httpx.ConnectError) as error:
        if "is on loan" in str(error):  # to another client
            return None
        return "refused" if "refused" in str(error) else "not here" if "loopback" in str(error) else repr(error)

def outcome(action, name):
    return until(lambda: attempt(action, "distributed://" + name))

until(lambda: len(registry.providers()) == 8)
client = httpx.Client(transport=Transport(registry, lookup_timeout=0), timeout=30)
actions = [lambda url: client.get(url).text, lambda url: registry.lookup(url, timeout=0), borrow]
names = ["/".join(provider.service[:2]) for provider in registry.providers()]
results = {{name: [outcome(action, name) for action in actions] for name in names}}
print(json.dumps(results | {{"localhost": httpx.get("http://localhost:8080", trust_env=False).text}}))
"""


def main(transport: str) -> None:
    network = Network(random.Random(0))
    own, other = network.add("own"), network.add("other")
    network.start()
    with tempfile.TemporaryDirectory() as folder:
        store = f"sqlite:///{folder}/leases.db" if transport == "store" else ""
        releases = {"new": ROOT, "old": packages_of(PREVIOUS)}
        environment = os.environ | {"PYTHONPATH": str(ROOT), "XDG_STATE_HOME": folder}
        environment["POLITICS_SHARED_KEY_MODE"] = "optional"  # the old release has no key

        def start(host: Host, release: str, code: str) -> subprocess.Popen[str]:
            command, pipe = [*host.within, sys.executable, "-c", code, store, release], subprocess.PIPE
            return subprocess.Popen(
                command, cwd=releases[release], env=environment, stdin=pipe, stdout=pipe, stderr=pipe, text=True
            )

        servers = [start(other, "new", UNRELATED)]
        for release in releases:
            servers.append(start(own, release, PROVIDER))
            assert servers[-1].stdout.readline(), servers[-1].stderr.read()
        assert servers[0].stdout.readline()
        clients = {f"{name} on {host.name}": start(host, name, CLIENT) for host in (own, other) for name in releases}
        results = {}
        for name, client in clients.items():
            output, errors = client.communicate()
            assert output, errors
            results[name] = json.loads(output)
        logs = [server.communicate()[1] for server in servers]
    print(json.dumps([results, logs[1]]))


if __name__ == "__main__":
    main(sys.argv[1])
