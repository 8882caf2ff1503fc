"""Tests the linearizability checker with known histories, brute force and deliberately broken registers."""

import itertools
import random
from collections.abc import Callable
from typing import Any

import pytest

from election import Register
from election.register import Cell
from election.stores.memory import MemoryRegister
from tests.contract.histories import Recorder
from tests.contract.linearizability import NEVER, Operation, Read, Span, Swap, find_violation


def read(invoked: float, returned: float, found: str | None) -> Read:
    return Read("r", invoked, returned, found.encode() if found else None)


def swap(
    invoked: float, returned: float, expected: str | None, data: str, won: bool | None = True, **more: Any
) -> Swap:
    """Build a swap. One with an unknown outcome (`won=None`) never returns."""
    returned = NEVER if won is None else returned
    return Swap("s", invoked, returned, expected.encode() if expected else None, data.encode(), won, **more)


GOOD: dict[str, tuple[list[Operation], list[Span]]] = {
    "empty": ([], []),
    "sequential": ([swap(0, 1, None, "a"), read(2, 3, "a"), swap(4, 5, "a", "b"), read(6, 7, "b")], []),
    "concurrent read sees the old value": ([swap(0, 1, None, "a"), swap(2, 5, "a", "b"), read(3, 4, "a")], []),
    "concurrent read sees the new value": ([swap(0, 1, None, "a"), swap(2, 5, "a", "b"), read(3, 4, "b")], []),
    "one concurrent swap wins": ([swap(0, 3, None, "a"), swap(1, 2, None, "b", False), read(4, 5, "a")], []),
    "an unknown write that landed": ([swap(0, 1, None, "a", None), read(2, 3, "a")], []),
    "an unknown write that never landed": ([swap(0, 1, None, "a", None), read(2, 3, None), swap(4, 5, None, "b")], []),
    "an unknown write that lands late": ([swap(0, 1, None, "a", None), read(2, 3, None), read(4, 5, "a")], []),
    "an unknown write that only a refusal shows": (
        [swap(0, 1, None, "a"), swap(2, 3, "a", "b", None), swap(4, 5, "a", "c", False)],
        [],
    ),
    "responses arrive out of order": (
        [swap(0, 9, None, "a"), swap(0, 8, "b", "c"), swap(0, 7, "a", "b"), read(10, 11, "c")],
        [],
    ),
    "a version of another connection": (
        [swap(0, 1, None, "a"), swap(2, 3, "a", "b", False, excused=True), read(4, 5, "a")],
        [],
    ),
    "a loss": ([swap(0, 1, None, "a"), read(4, 5, None), swap(6, 7, None, "b")], [(2, 3)]),
    "a loss that is not needed": ([swap(0, 1, None, "a"), read(4, 5, "a")], [(2, 3)]),
    "two losses in one fault": ([swap(0, 1, None, "a"), swap(2, 3, None, "b"), read(4, 5, None)], [(0, 4)]),
    "a loss concurrent with a read of the old value": (
        [swap(0, 1, None, "a"), read(2, 6, "a"), swap(5, 8, None, "b"), read(5, 9, "b")],
        [(3, 4)],
    ),
}
BAD: dict[str, tuple[list[Operation], list[Span]]] = {
    "a lost update": (
        [swap(0, 1, None, "a"), swap(2, 3, "a", "b"), swap(2, 3, "a", "c"), read(4, 5, "c")],
        [],
    ),
    "a stale read": ([swap(0, 1, None, "a"), swap(2, 3, "a", "b"), read(4, 5, "a")], []),
    "a non-monotonic read during a write": (
        [swap(0, 1, None, "a"), swap(2, 9, "a", "b"), read(3, 4, "b"), read(5, 6, "a")],
        [],
    ),
    "a value from nowhere": ([swap(0, 1, None, "a"), read(2, 3, "x")], []),
    "a value of a refused swap": (
        [swap(0, 1, None, "a"), swap(2, 3, None, "b", False), read(4, 5, "b")],
        [],
    ),
    "a committed swap rejected on resend": (
        [swap(0, 1, None, "a"), swap(2, 3, "a", "b", False), swap(4, 5, "b", "c"), read(6, 7, "c")],
        [],
    ),
    "a double win": ([swap(0, 3, None, "a"), swap(1, 2, None, "b")], []),
    "a refusal without a cause": ([swap(0, 1, None, "a"), swap(2, 3, "a", "b", False)], []),
    "a write that is forgotten": ([swap(0, 1, None, "a"), read(2, 3, None)], []),
    "a read from the future": ([read(0, 1, "a"), swap(2, 3, None, "a")], []),
    "an unknown write that lands twice": (
        [swap(0, 1, None, "a", None), read(2, 3, "a"), swap(4, 5, "a", "b"), read(6, 7, "a")],
        [],
    ),
    "an unknown write over a replaced value": (
        [swap(0, 1, None, "a"), swap(2, 3, "a", "b", None), swap(4, 5, "a", "c"), read(6, 7, "b")],
        [],
    ),
    "an old value that comes back": (
        [swap(0, 1, None, "a"), swap(2, 3, "a", "b"), read(6, 7, "a")],
        [(4, 5)],
    ),
    "a loss before there was a fault": ([swap(0, 1, None, "a"), read(2, 3, None)], [(4, 5)]),
    "a loss long after the fault": (
        [swap(0, 1, None, "a"), swap(4, 5, "a", "b"), read(6, 7, None)],
        [(2, 3)],
    ),
}


@pytest.mark.parametrize("case", GOOD)
def test_valid_history_is_accepted(case: str) -> None:
    assert find_violation(*GOOD[case]) == ""


@pytest.mark.parametrize("case", BAD)
def test_invalid_history_is_rejected(case: str) -> None:
    assert "None can follow" in find_violation(*BAD[case])


def explained(left: list[Operation], state: bytes | None, at: float, losses: list[Span]) -> bool:
    """Check linearizability by brute force, trying every order and every time of loss."""
    if all(isinstance(each, Swap) and each.won is None for each in left):
        return True
    end = min(each.returned for each in left)
    for each in left:
        if each.invoked > end:
            continue
        rest, then = [other for other in left if other is not each], max(at, each.invoked)
        if isinstance(each, Read):
            fits, after = each.found == state, state
        elif each.won is False:
            fits, after = each.expected != state, state
        else:
            fits, after = each.expected == state, each.data
        if fits and explained(rest, after, then, losses):
            return True
    return state is not None and any(
        since <= end and at <= until and explained(left, None, max(at, since), losses) for since, until in losses
    )


def test_checker_agrees_with_brute_force_on_random_histories() -> None:
    rng, good = random.Random(5), 0
    for _ in range(1500):
        history: list[Operation] = []
        for number in range(rng.randint(2, 6)):
            invoked = rng.uniform(0, 10)
            times = (invoked, invoked + rng.choice([0.5, 3.0, 8.0]))
            known = rng.choice([None, *"abcdef"[: number + 1]])
            if rng.random() < 0.4:
                history.append(read(*times, known))
            else:
                history.append(swap(*times, known, "abcdef"[number], rng.choice([True, True, False, None])))
        losses = [(begin, begin + 2) for begin in [rng.uniform(0, 8)] if rng.random() < 0.4]
        known_good = explained(history, None, -NEVER, losses)
        assert (find_violation(history, losses) == "") == known_good, f"{history} {losses}"
        good += known_good
    assert 100 < good < 1400  # both valid and invalid histories occurred


class Broken(MemoryRegister):
    """A register that misbehaves on one call in five."""

    def __init__(self, seed: int) -> None:
        super().__init__()
        self.rng = random.Random(seed)
        self.before: dict[str, Cell | None] = {}

    def wrong(self) -> bool:
        return self.rng.random() < 0.2


class StaleReads(Broken):
    """Returns the previous value, like a lagging replica."""

    def read(self, name: str) -> Cell | None:
        return self.before.get(name) if self.wrong() else super().read(name)

    def swap(self, name: str, data: bytes, expected: int | None) -> int | None:
        found = super().read(name)
        version = super().swap(name, data, expected)
        if version is not None:
            self.before[name] = found
        return version


class WinsTwice(Broken):
    """Ignores the expected version."""

    def swap(self, name: str, data: bytes, expected: int | None) -> int | None:
        cell = super().read(name) if self.wrong() else None
        return super().swap(name, data, cell.version if cell else expected)


class ForgetsWrites(Broken):
    """Acknowledges a write and drops it."""

    def swap(self, name: str, data: bytes, expected: int | None) -> int | None:
        cell = super().read(name)
        if self.wrong() and expected == (cell.version if cell else None):
            return next(self._versions)
        return super().swap(name, data, expected)


class ForgetsCells(Broken):
    def swap(self, name: str, data: bytes, expected: int | None) -> int | None:
        if self.wrong():
            self._cells.pop(name, None)
        return super().swap(name, data, expected)


class SendsTwice(Broken):
    """Resends a successful swap, and so reports it as rejected."""

    def swap(self, name: str, data: bytes, expected: int | None) -> int | None:
        version = super().swap(name, data, expected)
        return super().swap(name, data, expected) if version is not None and self.wrong() else version


class Restores(Broken):
    """Rolls back to an old value, as after restoring a backup."""

    def swap(self, name: str, data: bytes, expected: int | None) -> int | None:
        version = super().swap(name, data, expected)
        if version is not None and self.wrong():
            self._cells[name], self.before[name] = self.before.get(name) or Cell(data, version), Cell(data, version)
        elif version is not None:
            self.before.setdefault(name, Cell(data, version))
        return version


@pytest.mark.parametrize("make", [StaleReads, WinsTwice, ForgetsWrites, ForgetsCells, SendsTwice, Restores])
@pytest.mark.parametrize("seed", range(5))
def test_broken_register_is_caught(make: Callable[[int], Register], seed: int) -> None:
    """One client keeps the run deterministic. With several, concurrent writes could explain away each fault."""
    recorder = Recorder(["a", "b"])
    recorder.run([make(seed)], seed=seed, calls=240)
    assert any(recorder.violations())


def test_correct_register_passes() -> None:
    register = MemoryRegister()
    for seed in range(5):
        recorder = Recorder(names := [f"{seed} a", f"{seed} b"])
        recorder.run([register] * 4, seed=seed)
        assert recorder.violations() == []
        assert all(register.read(name) for name in names)
    assert len(list(itertools.chain(*recorder.histories().values()))) > 200
