"""Write the forms that are new in 1.7.0: the records and job lists of `each`, and the record of a manual job."""

import json
import logging
import socket
from pathlib import Path

from election.runtime import process_tags
from politics import Group, Scheduler
from politics.testing import Rehearsal

logging.disable()
socket.gethostname = lambda: "app1"  # keep the real host name out of the samples
process_tags._read_own_tag = lambda: "0123456789ab"  # a process on another host, wherever the tests run

rows = {7: "* * * * *", 8: "* * * * *", 9: None}
jobs = Scheduler("shop", announce=False)
jobs.each(lambda: rows, name="report")(lambda key: None)
jobs.manual(name="rebuild")(lambda: None)

with Rehearsal() as test:  # it starts at midnight on 1 January 2030
    with jobs:
        test.clock.advance(70)
        del rows[8]  # after its first run
        test.clock.advance(60)
        Group("shop/report").pause()
        test.clock.advance(5)
    cells = {key: cell.data.hex() for key, cell in test.store.cells.items()}

Path("each.json").write_text(json.dumps(cells, indent=1) + "\n")
