"""Write the forms that are new in 2.3.0: the order of a retry, the run that it continues, and a failed item's key."""

import json
import logging
import socket
from pathlib import Path

from election.runtime import process_tags
from politics import Group, Retry, Scheduler, TokenWorker, resumable
from politics.ops.forget_notices import write_notice
from politics.testing import Rehearsal

logging.disable()
socket.gethostname = lambda: "app1"  # keep the real host name out of the samples
process_tags._read_own_tag = lambda: "0123456789ab"  # a process on another host, wherever the tests run

errors = {name: [1, 2, 2, 4, 4] for name in ("shop/ticks", "shop/slots")}


@resumable(lambda: range(6))
def bill(item, term):
    if item in errors[term.name]:
        errors[term.name].remove(item)
        raise OSError("no stamps")


# Each run overcomes an error, and gives up at item 2. Its retry gives up at item 4, and another retry is waiting.
with Rehearsal() as test:
    jobs = Scheduler("shop")
    jobs.cron("1 0 * * *", name="ticks", on_error=Retry(retries=1, backoff=1))(bill)
    worker = TokenWorker(group="shop/slots", iteration_length=3600, on_error=Retry(retries=1, backoff=1))
    jobs.start()
    worker.start(bill)
    test.clock.advance(80)
    for name in errors:
        Group(name).retry()
    test.clock.advance(20)
    jobs.stop()
    worker.stop()
    for name in errors:
        Group(name).retry()
    write_notice(test.store.link(), "mailer")
    cells = {key: cell.data.hex() for key, cell in test.store.cells.items()}
Path("retries.json").write_text(json.dumps(cells, indent=1) + "\n")
