"""Shard balancing is even, minimal in moves, and converges from any stale or wrong view.

Members join and leave while their views are delayed, partial and wrong. Once the views are correct, the group must
settle evenly, and a new member must move no shard between the others. Four rules are broken on purpose as a control.
"""

import random
from collections import Counter, deque
from collections.abc import Callable, Mapping
from contextlib import nullcontext
from dataclasses import replace
from itertools import permutations
from typing import Any
from unittest.mock import patch

import pytest
from hypothesis import given
from hypothesis import strategies as st

from election.record import Record, State
from politics.health.divided_work import format_ranges
from politics.sharding import balance
from politics.sharding.balance import (
    RESERVED,
    STOPPING_WEIGHT,
    AskFor,
    HandOver,
    Owner,
    TakeShard,
    fair_shares,
    next_move,
    read_owner,
)

pytestmark = pytest.mark.slow

LEASE_ROUNDS, RESERVED_ROUNDS = 12, 5
"""In rounds: the lease of a dead member, and the reservation of a requested shard."""

weights_of = st.dictionaries(st.text("abcdef", min_size=1), st.sampled_from([0.5, 1, 1, 1, 2, 3]), min_size=1)


@given(st.integers(1, 300), weights_of, st.randoms(use_true_random=False))
def test_shares_are_even(count: int, weights: dict[str, float], rng: random.Random) -> None:
    found = fair_shares(count, weights, {member: rng.randrange(count) for member in weights})
    assert sum(found.values()) == count
    assert is_even(found, weights)


def is_even(found: Mapping[str, int], weights: Mapping[str, float]) -> bool:
    """Whether no shard could move to a member that would then be less loaded than its owner is now."""
    return all(
        found[rich] / weights[rich] <= (found.get(poor, 0) + 1) / weights[poor] + 1e-9
        for rich, poor in permutations(weights, 2)
        if found.get(rich)
    )


@given(st.integers(1, 300), weights_of)
def test_join_or_leave_moves_no_shard_between_other_members(count: int, weights: dict[str, float]) -> None:
    before = fair_shares(count, weights, {})
    more = fair_shares(count, {**weights, "new": 1}, before)
    assert all(more[member] <= before[member] for member in weights)
    assert all(fair_shares(count, weights, more)[member] >= more[member] for member in weights)


def test_next_move_hands_over_takes_or_asks() -> None:
    two = {"a": 1.0, "b": 1.0}
    assert next_move("aaab", two, "a", 0.99) == HandOver(2)
    assert next_move("aaab", two, "b", 0.5) is None
    assert next_move(["a", "a", None, None], two, "b", 0.99) == TakeShard(3)
    assert next_move("aaaa", two, "b", 0.0) == AskFor(0)
    assert next_move(["a", RESERVED, "a", "a"], two, "b", 0.0) == AskFor(0)
    assert next_move(["a", RESERVED], two, "b", 0.0) is None
    assert next_move("ab", {**two, "c": 1.0}, "c", 0.0) is None


@given(st.integers(1, 1024), weights_of)
def test_stopping_member_changes_nobodys_share(count: int, weights: dict[str, float]) -> None:
    shares = fair_shares(count, weights | {"stopping": STOPPING_WEIGHT}, {"stopping": count})
    assert shares == fair_shares(count, weights, {}) | {"stopping": 0}


@pytest.mark.parametrize("draw", [0.0, 0.5, 0.99])
def test_new_member_never_asks_a_stopping_one(draw: float) -> None:
    weights = {"a": 1.0, "b": 1.0, "s": STOPPING_WEIGHT}
    assert next_move("saaaas", weights, "b", draw) == AskFor(1 + int(4 * draw))
    assert next_move("ssssaa", weights, "b", draw) is None


class Group:
    """Members that follow `next_move` with delayed, partial and wrong views."""

    def __init__(self, count: int, seed: int) -> None:
        self.rng, self.now, self.moves = random.Random(seed), 0, 0
        self.owners: list[str | None] = [None] * count
        self.free_at = [0] * count
        self.weights: dict[str, float] = {}
        self.seen: dict[str, list[str | None]] = {}
        self.left: list[tuple[int, str | None]] = [(0, None)] * count
        self.quiet, self.born = False, 0
        self.kinds = self.rng.choice([(1,), (1, 1, 2)])

    def join(self) -> None:
        name = f"m{self.born}"
        self.born += 1
        self.weights[name], self.seen[name] = self.rng.choice(self.kinds), [None] * len(self.owners)

    def leave(self, *, dead: bool) -> None:
        gone = self.rng.choice([*self.seen])
        for shard, owner in enumerate(self.owners):
            if owner == gone:
                self.owners[shard], self.free_at[shard] = (gone, self.now + LEASE_ROUNDS) if dead else (None, 0)
        del self.seen[gone]

    def round(self) -> None:
        """Let every live member poll and act once, in random order."""
        self.now += 1
        for shard, free_at in enumerate(self.free_at):
            if free_at and self.now >= free_at:
                self.owners[shard], self.free_at[shard] = None, 0
        for me in self.rng.sample([*self.seen], len(self.seen)):
            self.poll(me)
            self.act(me)

    def poll(self, me: str) -> None:
        for shard, owner in enumerate(self.owners):
            if self.quiet or owner == me or self.rng.random() < 0.3:
                self.seen[me][shard] = owner
            elif self.rng.random() < 0.01:
                self.seen[me][shard] = self.rng.choice([None, *self.weights])

    def act(self, me: str) -> None:
        while True:
            view = [
                RESERVED if owner is None and until > self.now and (me == asked or me in self.owners) else owner
                for owner, (until, asked) in zip(self.seen[me], self.left, strict=True)
            ]
            weights = {member: self.weights[member] for member in {me, *filter(None, view)}}
            match next_move(view, weights, me, self.rng.random()):
                case TakeShard(shard):
                    if self.owners[shard] is None:
                        self.owners[shard], self.moves = me, self.moves + 1
                    self.seen[me][shard] = self.owners[shard]
                case HandOver(shard):
                    self.seen[me][shard] = self.owners[shard] = None
                case AskFor(shard):
                    owner = self.owners[shard]
                    if owner in self.seen:
                        self.seen[owner][shard] = self.owners[shard] = None
                        self.left[shard] = self.now + RESERVED_ROUNDS, owner
                    return
                case None:
                    return

    def settle(self) -> None:
        """Make all views correct, and check that the group settles evenly."""
        self.quiet = True
        for _ in range(LEASE_ROUNDS + 4 * RESERVED_ROUNDS):
            self.round()
        before, moves = list(self.owners), self.moves
        for _ in range(2 * RESERVED_ROUNDS):
            self.round()
        assert (self.owners, self.moves) == (before, moves), "never settles"
        alive = {member: self.weights[member] for member in self.seen}
        assert None not in self.owners, "a shard has no owner"
        assert is_even(Counter(filter(None, self.owners)), alive), f"uneven: {Counter(self.owners)}"
        self.quiet = False


def simulate(seed: int) -> None:
    """Churn the membership under wrong views, then check the result under correct ones."""
    group = Group(seed % 60 + 1, seed)
    group.join()
    for _ in range(3):
        for _ in range(30):
            chance = group.rng.random()
            if chance < 0.1:
                group.join()
            elif chance < 0.17 and len(group.seen) > 1:
                group.leave(dead=chance < 0.13)
            group.round()
        group.settle()
        # From here on all views are correct, so only necessary moves happen.
        group.quiet, group.moves = True, 0
        before = list(group.owners)
        group.join()
        for _ in range(2 * RESERVED_ROUNDS):
            group.round()
        new = [*group.seen][-1]
        others_wait = not {*group.seen} - {new} <= {*before}
        moved = [owner for owner, was in zip(group.owners, before, strict=True) if owner != was]
        assert others_wait or set(moved) <= {new}, "a shard moved between others"
        assert others_wait or group.moves == len(moved), "a shard moved twice"
        assert len(group.kinds) > 1 or len(moved) <= len(before) // len(group.seen), "more moved than had to"
        group.quiet = False


@pytest.mark.parametrize("seed", range(0, 30, 2))
def test_group_converges_from_any_view(seed: int) -> None:
    simulate(seed)


_shares = fair_shares


def shares_by_name(count: int, weights: Mapping[str, float], held: Mapping[str, int]) -> dict[str, int]:
    """Ignores who currently holds a shard."""
    return _shares(count, weights, {})


def shares_rounded(count: int, weights: Mapping[str, float], held: Mapping[str, int]) -> dict[str, int]:
    return {member: int(count * weight / sum(weights.values())) for member, weight in weights.items()}


def shares_with_random_ties(count: int, weights: Mapping[str, float], held: Mapping[str, int]) -> dict[str, int]:
    """Breaks ties at random."""
    return _shares(count, weights, {member: random.randrange(count + 1) for member in weights})


def without_asking(*arguments: Any) -> Any:
    move = balance.next_move(*arguments)
    return None if isinstance(move, AskFor) else move


@pytest.mark.parametrize(
    ("name", "replacement"),
    [
        ("fair_shares", shares_by_name),
        ("fair_shares", shares_rounded),
        ("fair_shares", shares_with_random_ties),
        ("next_move", without_asking),
    ],
)
def test_broken_rules_are_detected(name: str, replacement: Callable[..., Any]) -> None:
    place = patch.object(balance, name, replacement) if name == "fair_shares" else nullcontext()
    with place, patch.dict(globals(), {name: replacement}), pytest.raises(AssertionError):
        deque(map(simulate, range(30)), maxlen=0)


VALID = {"member": "a", "weight": 2.5, "shards": 64}
INVALID = [("weight", 0), ("weight", "1"), ("weight", True), ("member", ""), ("member", 7), ("shards", 1.5)]


@pytest.mark.parametrize("note", [{}, *({**VALID, name: value} for name, value in INVALID)])
def test_owner_is_read_from_metadata_and_defaults_to_the_holder(note: dict[str, Any]) -> None:
    record = Record(1, "holder", 1, 1000, State.HELD, note=VALID)
    assert read_owner(record) == Owner("a", 2.5, 64)
    assert read_owner(record).note == VALID
    assert read_owner(replace(record, note=note)) == Owner("holder")


def test_numbers_are_formatted_as_ranges() -> None:
    assert format_ranges([20, 3, 0, 1, 2]) == "0-3,20"
    assert format_ranges([]) == ""
    assert format_ranges([5, 7]) == "5,7"
