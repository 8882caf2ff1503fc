"""Write the formats that are new in this release. The earlier releases' `write.py` run first, on the same code."""

import json
from pathlib import Path

from politics.peers.peer import Peer


def rivals():
    """Return the announcements of two leaders on copies of one store. The one with the lower token names the other."""
    store = "redis:" + "0" * 32
    lower = Peer("job", "first", "app1", 101, store, fence=7, _rival="second")
    higher = Peer("job", "second", "app2", 102, store, fence=9)
    return [lower.properties(), higher.properties()]


if __name__ == "__main__":
    Path("rivals.json").write_text(json.dumps(rivals(), indent=1) + "\n")
