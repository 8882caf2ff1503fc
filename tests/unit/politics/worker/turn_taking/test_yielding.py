"""When a worker lets others win the next slot."""

import pytest

from election.record import Record, State
from politics.worker.turn_taking.yielding import MAX_SLOTS_WITHOUT_YIELDING, Rivals


def by(holder: str, seq: int = 1) -> Record:
    """Return a record held by this candidate."""
    return Record(1, holder, seq, 10_000, State.OPEN)


def test_lone_worker_yields_once_in_ten_slots() -> None:
    rivals = Rivals("me")
    for record in (by("old"), by("old"), by("me"), by("me", 2)):
        rivals.observe(record)
    assert [rivals.may_exist(has_peers=False) for _ in range(2 * MAX_SLOTS_WITHOUT_YIELDING)] == (
        [False] * 9 + [True]
    ) * 2


@pytest.mark.parametrize("first", [None, by("old"), by("other"), by("me")])
def test_worker_yields_after_seeing_another_writer(first: Record | None) -> None:
    rivals = Rivals("me")
    rivals.observe(first)
    rivals.observe(by("other", 2))
    rivals.observe(by("me"))
    assert [rivals.may_exist(has_peers=False) for _ in range(MAX_SLOTS_WITHOUT_YIELDING + 1)] == [
        True
    ] * MAX_SLOTS_WITHOUT_YIELDING + [False]
    rivals.observe(by("other", 3))
    assert rivals.may_exist(has_peers=False)


def test_worker_always_yields_when_it_has_peers() -> None:
    rivals = Rivals("me")
    rivals.observe(None)
    assert all(rivals.may_exist(has_peers=True) for _ in range(3 * MAX_SLOTS_WITHOUT_YIELDING))
