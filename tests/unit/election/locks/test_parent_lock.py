"""Deadlock detection for a lock held by an enclosing `politics lock`."""

import json
import os

import pytest

from election import Candidate, LeasePolicy, Lock
from election.locks.parent_lock import VARIABLE, ParentLockDeadlock, check_parent_deadlock, held_locks_variable
from election.record import Record, State


def record(fence: int = 7, state: State = State.HELD) -> Record:
    return Record(fence, "holder", 1, 10_000, state)


def test_lock_held_by_an_enclosing_command_raises(monkeypatch: pytest.MonkeyPatch) -> None:
    enclosing = [(os.getpid(), "x", 7), (os.getpid(), "y/0", 3), (os.getpid(), "y/1", 4)]
    monkeypatch.setenv(VARIABLE, json.dumps(enclosing))
    with pytest.raises(ParentLockDeadlock, match="only once"):
        check_parent_deadlock("x", {"x": record()})
    with pytest.raises(ParentLockDeadlock):
        check_parent_deadlock("y", {"y/0": record(3), "y/1": record(4)})
    check_parent_deadlock("y", {"y/0": record(3), "y/1": record(5)})


def test_try_acquire_raises_instead_of_skipping_every_run(fake_store, monkeypatch: pytest.MonkeyPatch) -> None:
    with Candidate(fake_store.link(), "x", LeasePolicy()).campaign() as parent:
        assert Lock("x").try_acquire() is None
        monkeypatch.setenv(VARIABLE, held_locks_variable(parent)[VARIABLE])
        with pytest.raises(ParentLockDeadlock):
            Lock("x").try_acquire()


@pytest.mark.parametrize(
    ("found", "why"),
    [
        (record(8), "another holder, or another store"),
        (record(state=State.OPEN), "it is free"),
        (record(state=State.VACANT), "the store has lost it"),
        (None, "there is no record"),
    ],
)
def test_stale_variable_is_ignored(monkeypatch: pytest.MonkeyPatch, found: Record | None, why: str) -> None:
    monkeypatch.setenv(VARIABLE, json.dumps([(os.getpid(), "x", 7)]))
    check_parent_deadlock("x", {"x": found})


@pytest.mark.parametrize(
    "value",
    [
        *("", "x", "7", "{}", "[7]", "[[]]", '[["1", "x", 7]]', '[[1, ["x"], 7]]', "[" * 100_000),
        *(f'[[{pid}, "x", 7]]' for pid in (-5, 2**22 + 1, 10**30)),
    ],
    ids=range(12),
)
@pytest.mark.usefixtures("no_garbage_collection")
def test_malformed_variable_or_dead_pid_is_ignored(monkeypatch: pytest.MonkeyPatch, value: str) -> None:
    monkeypatch.setenv(VARIABLE, value)
    check_parent_deadlock("x", {"x": record()})
