"""A network with one store and some hosts for its workers."""

import random
from collections.abc import Iterable
from pathlib import Path

from tests.hosts.kinds import KINDS, Server
from tests.hosts.network import Network


def start_store_network(store: str, hosts: Iterable[str], folder: Path) -> tuple[Network, Server, str]:
    """Start the network, and a server of the kind `store` on the host "store". Return both, and the store's URL."""
    network = Network(random.Random(0))
    store_host = network.add("store")
    for name in hosts:
        network.add(name)
    direct_address = network.connect("store")
    network.start()
    (folder / "store").mkdir()
    server = KINDS[store].make(store_host.within, store_host.address, direct_address, folder / "store")
    server.start()
    return network, server, KINDS[store].url.format(f"{store_host.address}:{server.port}")
