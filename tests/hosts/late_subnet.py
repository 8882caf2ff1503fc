"""A provider starts before its host has an address in the chosen subnet. Prints the URL that a client then finds."""

import logging
import subprocess
import sys
import tempfile
import threading
from concurrent.futures import ThreadPoolExecutor

from discovery import Registry
from tests.support.waiting import DEADLINE

SUBNET = "198.51.100.0/24"
BRING_UP = """
ip link set lo up
ip link add eth0 type veth peer name eth1
ip address add 198.51.100.1/24 dev eth0
ip link set eth0 up
ip link set eth1 up
"""


def main(transport: str) -> None:
    warned = threading.Event()
    logging.getLogger("discovery").addFilter(lambda record: SUBNET in record.getMessage() and warned.set())
    with tempfile.TemporaryDirectory() as folder, ThreadPoolExecutor() as threads:
        store = f"sqlite:///{folder}/leases.db" if transport == "store" else None
        provider = Registry("shop", interfaces=[SUBNET], store=store)
        registered = threads.submit(provider.register, "Text", str)
        assert warned.wait(DEADLINE)
        subprocess.run(["sh", "-ec", BRING_UP], check=True)
        url = registered.result(DEADLINE)
        with provider, Registry(interfaces=[SUBNET], store=store) as client:
            assert client.lookup(url, timeout=DEADLINE)(5).upper() == "5"
            print(client.services()[0].url)


if __name__ == "__main__":
    main(sys.argv[1])
