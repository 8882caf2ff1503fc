"""Write the formats that are new in this release. The earlier releases' `write.py` run first, on the same code."""

import itertools
import json
import logging
import socket
from pathlib import Path

from election.clock import SystemClock
from election.runtime import process_tags
from election.testing import FaultyStore
from politics import feed, items


def unread_end():
    """The numbers up to 3 of an endless generator are finished."""
    store = FaultyStore(SystemClock())
    with feed("numbers", lambda: itertools.count(), store=store.link(), lease_ttl=1) as batch:
        work = items(batch)
        for number in work:
            work.done()
            if number == 3:
                break
    return {key: cell.data.hex() for key, cell in store.cells.items()}


if __name__ == "__main__":
    logging.disable()
    socket.gethostname = lambda: "app1"  # keep the real host name out of the samples
    process_tags._read_own_tag = lambda: "0123456789ab"  # a process on another host, wherever the tests run
    Path("unread_end.json").write_text(json.dumps(unread_end(), indent=1) + "\n")
