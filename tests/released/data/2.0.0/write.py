"""Write the form that is new in 2.0.0: a held record whose note says that the job has outlasted a shutdown."""

import json
import logging
import socket
from pathlib import Path

from election import look
from election.runtime import process_tags
from politics import TokenWorker
from politics.runtime.metadata import mark_shutdown
from politics.testing import Rehearsal

logging.disable()
socket.gethostname = lambda: "app1"  # keep the real host name out of the samples
process_tags._read_own_tag = lambda: "0123456789ab"  # a process on another host, wherever the tests run


def job(term):
    mark_shutdown([term._lease])  # the supervisor does this for a job whose commands outlast `grace`
    term.lost.wait()


with Rehearsal() as test:
    TokenWorker(group="job", iteration_length=600).start(job)
    test.clock.advance(5)
    record = look(test.store.link(), "job")
    assert record.note["shutdown"] == record.fence
    cells = {key: cell.data.hex() for key, cell in test.store.cells.items()}

Path("shutdown.json").write_text(json.dumps(cells, indent=1) + "\n")
