"""Write the formats that are new in this release. The earlier releases' `write.py` run first, on the same code."""

import json
from pathlib import Path

from election import Register
from election.clock import SystemClock
from election.testing import FaultyStore


class CustomStore(Register):
    """It has no `identity` of its own, so it keeps a random ID in a cell."""

    def __init__(self, link):
        self.link = link

    def read(self, name):
        return self.link.read(name)

    def swap(self, name, data, expected):
        return self.link.swap(name, data, expected)


if __name__ == "__main__":
    store = FaultyStore(SystemClock())
    Path("custom_store_identity.txt").write_text(CustomStore(store.link()).identity() + "\n")
    cells = {key: cell.data.hex() for key, cell in store.cells.items()}
    Path("custom_store.json").write_text(json.dumps(cells, indent=1) + "\n")
