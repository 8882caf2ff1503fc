"""Write the formats that are new in this release. The earlier releases' `write.py` run first, on the same code.

One of those dumps a memcached, so `memcached.json` has the server's first use.
"""

import json
import logging
import socket
from pathlib import Path

from election.runtime import process_tags
from politics import Group, TokenWorker
from politics.testing import Rehearsal


def failed_tick():
    """Let one tick fail, and skip the following ones in a pause."""
    ticks = []

    def job(term):
        ticks.append(term.tick)
        raise OSError("disk full")

    with Rehearsal() as test:
        TokenWorker(group="job", schedule="* * * * *").start(job)
        test.clock.advance(90)
        Group("job", store=test.store.link()).pause()
        test.clock.advance(180)
        cells = {key: cell.data.hex() for key, cell in test.store.cells.items()}
    return {"tick": ticks[-1].isoformat(), "cells": cells}


if __name__ == "__main__":
    logging.disable()
    socket.gethostname = lambda: "app1"  # keep the real host name out of the samples
    process_tags._read_own_tag = lambda: "0123456789ab"  # a process on another host, wherever the tests run
    Path("failed_tick.json").write_text(json.dumps(failed_tick(), indent=1) + "\n")
