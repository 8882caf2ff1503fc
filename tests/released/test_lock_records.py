"""The records of locks and permits, the witness and crash marks open intact."""

import contextlib
import hashlib
import json
import os
import tempfile
from pathlib import Path

import pytest

from election import (
    Candidate,
    LeasePolicy,
    Lock,
    ReadWriteLock,
    Semaphore,
    look,
    open_register,
)
from election.testing import FakeClock, FaultyStore
from election.witness import confirm_no_loss
from tests.released import written_since
from tests.support.commands import politics
from tests.support.samples import DATA, TTL, fill, record_of
from tests.support.waiting import DEADLINE


@written_since("0.2.0")
def test_once_per_skips_the_command_until_90_percent_of_the_period(store: str, monkeypatch: pytest.MonkeyPatch) -> None:
    ran = record_of(store, "once").at_ms
    for day, status in ((24, 77), (27, 0)):
        monkeypatch.setattr("politics.cli.lock.records.wall_ms", lambda day=day: ran + day * 86_400_000)
        assert politics("lock", "once", "--once-per", "28d", "--store", store, "--", "true").status == status


@written_since("0.2.0")
@pytest.mark.parametrize("name", ["lock", "once", "price list"])
def test_released_or_abandoned_lock_is_acquired_with_a_larger_fence(store: str, name: str) -> None:
    before = record_of(store, name)
    lock = Lock(name, store=store, ttl=TTL)
    if name == "price list":
        lock = ReadWriteLock(name, store=store, ttl=TTL).write
    with lock.acquire(DEADLINE) as term:
        assert (term.name, term.fence > before.fence) == (name, True)


@pytest.mark.parametrize("release", ["0.1.0"])
def test_first_record_of_a_lock_is_acquired_with_a_larger_fence(store: str) -> None:
    before = record_of(store, "backup")
    with Lock("backup", store=store, ttl=TTL).acquire(DEADLINE) as term:
        assert term.fence > before.fence


@written_since("0.2.0")
def test_abandoned_permit_is_acquired_with_a_larger_fence(store: str) -> None:
    with contextlib.closing(open_register(store)) as register:
        (name,) = (name for name in ("permits/0", "permits/1") if look(register, name))  # chosen at random
    before, permits = record_of(store, name), Semaphore("permits", 2, store=store, ttl=TTL)
    with permits.acquire(DEADLINE) as one, permits.acquire(DEADLINE) as two:
        assert {one.name: one.fence, two.name: two.fence}[name] > before.fence


@written_since("0.5.0")
def test_witness_proves_what_its_writer_saw_and_no_more(release):
    sample = json.loads((DATA / release / "witness.json").read_text())
    register = fill(FaultyStore(FakeClock()), sample["cells"])
    register.loss_fingerprint = lambda: (sample["fingerprint"], 0.0)
    assert confirm_no_loss(register, 1.9, drift=0)
    assert not confirm_no_loss(register, 60, drift=0)


@written_since("0.5.0")
def test_long_lock_name_keeps_its_key(load):
    register = load("long_lock_name")
    keys = list(register.names())
    with Lock("order " * 20 + "7", store=register) as term:
        assert term.name in keys


@written_since("0.4.0")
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
