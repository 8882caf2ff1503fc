"""Write the formats that are new in this release. The earlier releases' `write.py` run first, on the same code."""

import json
import logging
import random
import socket
from pathlib import Path

from election import Candidate, LeasePolicy, look
from election.clock import SystemClock
from election.runtime import process_tags
from election.testing import FaultyStore
from politics import feed, items
from politics.worker.cron.job_list import JobListWriter
from tests.support.waiting import until


def unassigned_items(store):
    """The numbers up to 3 of 1,000 are finished, and no worker has received the last ones."""
    register = store.link()
    with feed("numbers", lambda: list(range(1000)), store=register, lease_ttl=1) as batch:
        work = items(batch)
        for number in work:
            work.done()
            if number == 3:
                until(lambda: "left" in json.dumps(look(register, "numbers").note))
                break


def job_list_overflow(store):
    """The scheduler `shop` has listed `bill`. Then `mail` was deployed, with more jobs than fit into the list."""
    register = store.link()
    for job in ("shop/bill", "shop/mail"):
        candidate = Candidate(register, job, LeasePolicy(ttl=1))
        candidate.campaign(plan=lambda _view: {"tick": 1_764_036_000_000, "work": "ran"}).resign()
    JobListWriter(register, "shop", {"shop/bill"}, SystemClock()).check_if_due()
    too_many = {f"shop/{random.Random(number).randbytes(36).hex()}" for number in range(2000)}
    JobListWriter(register, "shop", {"shop/bill", "shop/mail", *too_many}, SystemClock()).check_if_due()


if __name__ == "__main__":
    logging.disable()
    socket.gethostname = lambda: "app1"  # keep the real host name out of the samples
    process_tags._read_own_tag = lambda: "0123456789ab"  # a process on another host, wherever the tests run
    for write in (unassigned_items, job_list_overflow):
        store = FaultyStore(SystemClock())
        write(store)
        cells = {key: cell.data.hex() for key, cell in store.cells.items()}
        Path(f"{write.__name__}.json").write_text(json.dumps(cells, indent=1) + "\n")
