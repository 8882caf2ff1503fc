"""The verdict of a chaos run on the locks of its crowd."""

from pathlib import Path

import pytest

from tests.hosts.holds import Hold, append, read, violations

READERS = [Hold("a", "slow", 7, 1.0, 5.0, shared=True), Hold("a", "quick", 7, 2.0, 3.0, shared=True)]


def test_readers_successors_and_other_locks_pass() -> None:
    assert not list(violations([Hold("a", "writer", 8, 5.0, 6.0), Hold("b", "other", 1, 2.0, 9.0), *READERS]))


@pytest.mark.parametrize(("fence", "shared"), [(7, False), (8, False), (8, True)])
def test_overlap_with_any_reader_of_another_lease_is_found(fence: int, shared: bool) -> None:
    (violation,) = violations([*READERS, Hold("a", "intruder", fence, 4.0, 6.0, shared)])
    assert "two holders" in violation


@pytest.mark.parametrize("fence", [6, 7])
def test_fencing_token_must_increase(fence: int) -> None:
    (violation,) = violations([Hold("a", "first", 7, 1.0, 2.0), Hold("a", "second", fence, 3.0, 4.0)])
    assert "fencing token" in violation


def test_hold_lasts_until_its_deadline_unless_it_is_released(tmp_path: Path) -> None:
    killed = Hold("a", "killed", 7, 1.0, 2.0)
    released = Hold("b", "released", 7, 1.0, 1.1)
    for hold in (killed, released._replace(until=2.0), released):
        append(tmp_path / "holds", hold)
    assert read(tmp_path / "holds") == [killed, released]
