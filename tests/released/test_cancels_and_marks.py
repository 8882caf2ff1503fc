"""Samples of the formats that are new in 0.4.0 open intact. `data/0.4.0/write.py` shows what they contain."""

import contextlib
import hashlib
import json
import os
import queue
import tempfile
from pathlib import Path

import pytest

from discovery.board.cells import ROSTER, read_roster, read_sheet, sheet_key
from election import Candidate, LeasePolicy, open_register
from politics import Scheduler, TokenWorker, run_history
from politics.peers import peer
from tests.released import releases_from
from tests.support.samples import TTL, record_of
from tests.support.waiting import DEADLINE, until

pytestmark = pytest.mark.parametrize("samples", releases_from("0.4.0"), indirect=True)


def test_canceled_iteration_is_not_rerun(store):
    terms = queue.SimpleQueue()
    worker = TokenWorker(group="canceled", iteration_length=0.5, lease_ttl=TTL, store=store, announce=False)
    worker.start(terms.put)
    try:
        term = terms.get(timeout=DEADLINE)
    finally:
        worker.stop()
    assert term.iteration > 1
    assert not term.takeover


def test_canceled_tick_is_not_rerun(store):
    terms = []
    crashed = record_of(store, "office/report")
    jobs = Scheduler("office", store=store, lease_ttl=TTL, announce=False)
    jobs.cron(["@start", "0 0 1 1 *"], name="report")(lambda term: terms.append(term))
    jobs.start()
    try:
        until(lambda: record_of(store, "office/report").fence > crashed.fence)
        runs = until(lambda: run_history("office/report", store=store))
    finally:
        jobs.stop()
    assert (runs[-1].outcome, runs[-1].host) == ("interrupted", "app1")
    assert not any(term.takeover for term in terms)


def test_scheduler_announcement(samples):
    cells = {key: bytes.fromhex(data) for key, data in json.loads((samples / "announcements.json").read_text()).items()}
    (process,) = read_roster(cells[ROSTER]).revisions
    (notice,) = read_sheet(cells[sheet_key(process)]).notices.values()
    announced = peer.parse(notice)
    assert (peer.display_name(announced), announced.host) == ("office", "app1")


def test_crash_mark_frees_a_lease_of_an_hour(samples, store, monkeypatch):
    (sample,) = (samples / "marks").iterdir()
    crashed = record_of(store, "marked")
    monkeypatch.setattr("election.crash_marks._boot_id", lambda: "sample-boot")
    with tempfile.TemporaryDirectory(dir="/dev/shm") as marks, contextlib.closing(open_register(store)) as register:
        monkeypatch.setenv("RUNTIME_DIRECTORY", marks)
        # A mark's name depends on the store's path, and its content on its own inode. Copying has changed both.
        digest = hashlib.sha256(ascii((store, "marked")).encode()).hexdigest()[:32]
        mark = Path(marks, f"politics-{os.geteuid()}-{digest}")
        mark.touch()
        identity, _, not_before = sample.read_text().partition("\n")
        term_and_boot = identity.rsplit(", ", 2)[0]
        mark.write_text(f"{term_and_boot}, {mark.stat().st_dev}, {mark.stat().st_ino})\n{not_before}")

        with Candidate(register, "marked", LeasePolicy(TTL, fast_failover=True)).campaign(DEADLINE) as term:
            assert term.fence > crashed.fence
