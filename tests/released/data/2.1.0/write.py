"""Write the form that is new in 2.1.0: the records of long-running leaders count their crashes."""

import json
import logging
import socket
import threading
from pathlib import Path

from celery import Celery

from election import look
from election.clock import SystemClock
from election.runtime import process_tags
from election.testing import FaultyStore
from politics.integrations.celery import LeaderScheduler
from politics.leading import WhileLeading

logging.disable()
socket.gethostname = lambda: "app1"  # keep the real host name out of the samples
process_tags._read_own_tag = lambda: "0123456789ab"  # a process on another host, wherever the tests run


def lead_service(link):
    started = threading.Event()
    WhileLeading("catalog", started.set, lambda: None, store=link, lease_ttl=1, announce=False).start()
    started.wait()


def lead_beat(link):
    app = Celery("shop", broker="memory://")
    app.conf.update(politics_store=link, politics_lease_ttl=1, politics_announce=False, result_expires=None)
    beat = LeaderScheduler(app)
    while not beat._term:
        beat.tick()


# For each lease, four leaders are cut off right after their election, and the fifth has just been elected.
store = FaultyStore(SystemClock())
for name, lead in (("catalog", lead_service), ("shop.beat", lead_beat)):
    for _ in range(5):
        link = store.link()
        lead(link)
        link.cut = True
    assert look(store.link(), name).note["crashes"] == 4

cells = {key: cell.data.hex() for key, cell in store.cells.items()}
Path("leader_crashes.json").write_text(json.dumps(cells, indent=1) + "\n")
