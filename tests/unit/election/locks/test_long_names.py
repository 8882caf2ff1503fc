"""A lock's name may be longer than a lease's."""

import sys
from pathlib import Path

import pytest

from election import BadPolicy, Lock, NotElected, ReadWriteLock, Semaphore, open_register
from tests.support import warm
from tests.support.commands import politics
from tests.support.waiting import DEADLINE

LONG = "https://example.com/reports/" + "é" * 60


def test_shortened_name_never_changes() -> None:
    """Two releases that disagreed would both hold the lock."""
    assert Lock("x" * 80).name == "x" * 80
    assert Lock("x" * 81).name == "x" * 52 + "-4d1f7bb876c6aae0"


def test_names_that_differ_only_at_the_end_are_different_locks() -> None:
    store = open_register("memory://long-names")
    with Lock(LONG + "1", store=store).acquire(), Lock(LONG + "2", store=store).acquire(timeout=0) as term:
        assert term.name.startswith("https://example.com/reports/é")
        with pytest.raises(NotElected):
            Lock(LONG + "1", store=store).acquire(timeout=0)


@pytest.mark.parametrize("name", [LONG, "x" * 80], ids=["long", "too long for a suffix"])
def test_semaphores_and_readers_take_long_names(name: str) -> None:
    store = open_register("memory://long-names")
    semaphore = Semaphore(name, 2, store=store, timeout=0)
    with semaphore.acquire(), semaphore.acquire(), pytest.raises(NotElected):
        semaphore.acquire()
    with ReadWriteLock(name, store=store).read.acquire(), pytest.raises(NotElected):
        Lock(name, store=store).acquire(timeout=0.1)


@pytest.mark.parametrize("name", [LONG + "\n", " " * 100], ids=["unprintable", "blank"])
def test_shortening_does_not_hide_an_invalid_name(name: str) -> None:
    with pytest.raises(BadPolicy, match="printable"):
        Lock(name)


def test_command_line_finds_the_same_lock(tmp_path: Path) -> None:
    store = f"sqlite:///{tmp_path}/leases.db"

    def run_under_lock() -> int:
        command = [sys.executable, "-m", "politics", "lock", LONG, "--wait", "0", "--store", store, "--", "true"]
        return warm.run(command, capture_output=True, timeout=DEADLINE).returncode

    with Lock(LONG, store=store):
        assert run_under_lock() == 75
        assert politics("status", LONG, "--check", "--store", store).status == 0
    assert run_under_lock() == 0
    assert "done" in politics("history", LONG, "--store", store).out
