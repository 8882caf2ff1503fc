"""Runs the manual's example "Route to the leader" on one host. Prints what a client on another host gets."""

import os
import random
import subprocess
import sys
import tempfile
from pathlib import Path

from tests.hosts.network import Host, Network
from tests.support.documentation import blocks
from tests.support.processes import ROOT

CLIENT = """
import urllib.request
from politics import Registry
from tests.support.waiting import DEADLINE, until

def fetch(url):
    try:
        return urllib.request.urlopen(url).read().decode()
    except OSError as error:
        if not isinstance(error.reason, ConnectionRefusedError):  # the server may still be starting
            raise

with Registry() as registry:
    url = registry.lookup("distributed://shop/Mailer", timeout=DEADLINE)
print(url, until(lambda: fetch(url)))
"""


def main() -> None:
    network = Network(random.Random(0))
    leader = network.add("leader")
    client = network.add("client")
    network.start()
    [example] = [code for code in blocks(ROOT / "docs/providers.md") if "class Mailer(TokenWorker)" in code]
    with tempfile.TemporaryDirectory() as folder:
        Path(folder, "index.html").write_text("served by the leader")
        environment = os.environ | {"POLITICS_STORE": "memory://", "XDG_STATE_HOME": folder}

        def start(host: Host, *arguments: str, stdout: int | None = subprocess.DEVNULL) -> subprocess.Popen[bytes]:
            return subprocess.Popen([*host.within, sys.executable, *arguments], env=environment, stdout=stdout)

        start(leader, "-m", "http.server", "8080", "--directory", folder)
        start(leader, "-c", example)
        sys.exit(start(client, "-c", CLIENT, stdout=None).wait())


if __name__ == "__main__":
    main()
