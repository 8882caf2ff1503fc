"""Writes the format that is new in 1.6.0: the job pages of memcached, and the job cells of a quorum."""

import contextlib
import json
from pathlib import Path

from pymemcache.client.base import Client

from election.record import Record, State
from election.stores.memcached.name_index import JOB_PAGES
from election.stores.quorum import register as quorum
from tests.support.registers import client
from tests.support.servers.memcached import Memcached, MemcachedStores

JOB = Record(1, "holder", 1, 1000, State.OPEN, note={"continuous": True}).encode()
quorum.REPAIR_TIMEOUT_SECONDS = 10
sample = {}

with Memcached() as server, client(server.url) as register, contextlib.closing(Client(server.address)) as raw:
    raw.set("politics-names", "old\n" * 2048, noreply=False)  # a job in the first page needs no other
    register.swap("billing", JOB, None)
    sample["memcached"] = {key.decode(): page.decode() for key, page in raw.get_many(JOB_PAGES).items()}

with MemcachedStores("quorum+memcached", 3) as servers, client(servers.url) as register:
    register.swap("billing", JOB, None)
    cells = zip(quorum.JOB_CELLS, register.read_many(quorum.JOB_CELLS), strict=True)
    sample["quorum"] = {name: cell.data.decode() for name, cell in cells if cell}

Path("job_pages.json").write_text(json.dumps(sample, indent=1) + "\n")
