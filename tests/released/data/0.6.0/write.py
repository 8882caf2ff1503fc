"""Write the formats that are new in this release. The earlier releases' `write.py` run first, on the same code."""

import json
import logging
import os
import socket
from pathlib import Path

from election.runtime import process_tags
from politics import TokenWorker
from politics.testing import Rehearsal


def start_worker_on(host, pid, store):
    socket.gethostname = lambda: host  # keep the real host name out of the samples
    os.getpid = lambda: pid
    TokenWorker(group="job", iteration_length=600, store=store).start(lambda: None)


def takeover():
    with Rehearsal() as test:
        first = test.store.link()
        start_worker_on("app1", 101, first)
        test.clock.advance(30)
        start_worker_on("app2", 102, test.store.link())
        first.cut = True
        test.clock.advance(30)
        return {key: cell.data.hex() for key, cell in test.store.cells.items()}


if __name__ == "__main__":
    logging.disable()
    process_tags._read_own_tag = lambda: "0123456789ab"  # a process on another host, wherever the tests run
    Path("takeover.json").write_text(json.dumps(takeover(), indent=1) + "\n")
