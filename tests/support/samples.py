"""The data that each release stored, in `tests/released/data`, and what it must still contain."""

import contextlib
import json
from datetime import date
from decimal import Decimal
from pathlib import Path

import pytest

from election import Candidate, LeasePolicy, look, open_register
from election.record import Record
from politics import run_history
from politics.jobs import Jobs, NoResult, Queue
from tests.support.waiting import DEADLINE

DATA = Path(__file__).parents[1] / "released" / "data"
CREATED_AT = "1797000000.000000000"
"""A file creation time earlier than all the sample data."""
TTL = 10.0
"""Long enough for a busy host. The sample leases have a TTL of half a second."""


def record_of(store: str, name: str) -> Record:
    with contextlib.closing(open_register(store)) as register:
        record = look(register, name)
    assert record is not None
    return record


def check_leases(url):
    with contextlib.closing(open_register(url)) as register:
        assert {"held", "released"} <= set(register.names())
        for name in ("held", "released"):
            before = look(register, name)
            assert before.note == {"kept": "note"}
            with Candidate(register, name, LeasePolicy(1.0)).campaign(DEADLINE) as term:
                assert term.fence > before.fence


def check_history(url):
    found = [(run.outcome, run.attempt, run.error, run.host) for run in run_history("retried", store=url)]
    assert found == [("failed", attempt, f"ValueError: no such address {attempt}", "app1") for attempt in (2, 1)]


def check_jobs(url):
    with Queue(url, "invoices") as queue, contextlib.closing(Jobs(url)) as jobs:
        assert jobs.receipt(1).result(0) == {"sent": True}
        with pytest.raises(NoResult, match="no such address"):
            jobs.receipt(2).result(0)
        assert queue.put({"due": date(2030, 1, 2), "total": Decimal("9.99")}, key="Ann") == 3
        with queue.claim(DEADLINE) as job:
            assert job.data == {"due": date(2030, 1, 2), "total": Decimal("9.99")}


def fill(store, cells):
    """Write cells, whose data is in hex, to the store, and return a client of it."""
    register = store.link()
    for key, data in cells.items():
        assert register.swap(key, bytes.fromhex(data), None)
    return register


def load_sample(store, release, sample):
    """Write a sample's cells to the store, and return a client of it."""
    return fill(store, json.loads((DATA / release / f"{sample}.json").read_text()))
