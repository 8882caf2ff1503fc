"""A process is refused a lock that the `politics lock` around it holds, and only then."""

import json
import os

import pytest

from election.locks.parent_lock import VARIABLE, ParentLockDeadlock, check_parent_deadlock
from election.record import Record, State


def record(fence: int = 7, state: State = State.HELD) -> Record:
    """What is in the store."""
    return Record(fence, "holder", 1, 10_000, state)


def test_what_is_held_around_us_is_not_waited_for(monkeypatch: pytest.MonkeyPatch) -> None:
    """Also if another lock is between, and if all permits are held so."""
    around = [(os.getpid(), "x", 7), (os.getpid(), "y/0", 3), (os.getpid(), "y/1", 4)]
    monkeypatch.setenv(VARIABLE, json.dumps(around))
    with pytest.raises(ParentLockDeadlock, match="take the lock once"):
        check_parent_deadlock("x", {"x": record()})
    with pytest.raises(ParentLockDeadlock):
        check_parent_deadlock("y", {"y/0": record(3), "y/1": record(4)})
    check_parent_deadlock("y", {"y/0": record(3), "y/1": record(5)})


@pytest.mark.parametrize(
    ("found", "why"),
    [
        (record(8), "somebody else has it now, or it is another store"),
        (record(state=State.OPEN), "it is free"),
        (record(state=State.VACANT), "the store has lost it"),
        (None, "there is no record"),
    ],
)
def test_a_lock_that_is_over_refuses_nothing(monkeypatch: pytest.MonkeyPatch, found: Record | None, why: str) -> None:
    """A daemon that was started under it keeps the variable."""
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
def test_a_variable_that_makes_no_sense_refuses_nothing(monkeypatch: pytest.MonkeyPatch, value: str) -> None:
    """Nor does one that names a process that is not there."""
    monkeypatch.setenv(VARIABLE, value)
    check_parent_deadlock("x", {"x": record()})
