"""Creation and repair of a quorum cell, with a scripted message order."""

import itertools
from typing import Any

import pytest

from election.stores.quorum.cells import NO_RESPONSE, REFUSED, Acceptor, Read, Response, Snapshot
from election.stores.quorum.rules import Setup, Version, WriteFailure, create, repair, settle

A, B, C = 0, 1, 2
fresh = itertools.count(1)


def setup_of(name: str) -> Setup:
    return Setup(3, "conf", name, lambda: f"{next(fresh)}")


class Creator:
    """Runs `create`, or the given `steps`, delivering each round's requests one server at a time."""

    def __init__(self, cells: list[tuple[Any, Acceptor | None]], name: str, steps: Any = None) -> None:
        self._cells = cells
        self._steps = steps or create(setup_of(name), name.encode())
        self._round, self._answers = next(self._steps), list[Response]([NO_RESPONSE] * 3)
        self.outcome: Version | WriteFailure | None = None

    def deliver(self, *servers: int) -> "Creator":
        """Deliver the requests to these servers and collect their responses."""
        for number in servers:
            request, (version, cell) = self._round.requests[number], self._cells[number]
            if isinstance(request, Read):
                self._answers[number] = Snapshot(version, cell)
            elif request and request.expected != version:
                self._answers[number] = REFUSED
            elif request:
                self._cells[number] = (next(fresh), request.cell)
                self._answers[number] = self._cells[number][0]
        return self

    def end_round(self) -> None:
        """End the round with the responses received so far."""
        try:
            self._round, self._answers = self._steps.send(self._answers), [NO_RESPONSE] * 3
        except StopIteration as stop:
            self.outcome = stop.value

    def finish(self, *servers: int) -> Version | WriteFailure:
        """Run all remaining rounds on these servers, and return the outcome."""
        while self.outcome is None:
            self.deliver(*servers).end_round()
        return self.outcome


def test_create_with_non_atomic_reads_does_not_undo_a_chosen_value() -> None:
    cells: list[tuple[Any, Acceptor | None]] = [(None, None)] * 3
    x, y, z = (Creator(cells, name) for name in "xyz")
    z.deliver(A, B, C).end_round()
    z.deliver(B, C).end_round()  # takes these two
    x.deliver(A, B, C).end_round()
    x.deliver(A, B).end_round()  # takes these two, one of them from z
    z.deliver(B, C).end_round()  # accepted by C alone
    assert z.outcome is WriteFailure.UNKNOWN
    x.deliver(A)
    y.deliver(A, B, C).end_round()  # A has accepted x, B has not yet, C has accepted z
    x.deliver(B).end_round()
    assert isinstance(x.outcome, Version)
    y.deliver(A, B, C).end_round()
    assert y.outcome is WriteFailure.REFUSED
    assert [cell and cell.value for _, cell in cells[:2]] == [b"x", b"x"]


def test_create_is_refused_once_a_value_is_chosen() -> None:
    cells: list[tuple[Any, Acceptor | None]] = [(None, None)] * 3
    Creator(cells, "x").finish(A, B, C)
    before = list(cells)
    assert Creator(cells, "y").finish(A, B, C) is WriteFailure.REFUSED
    assert cells == before


def test_repair_writes_only_to_a_server_that_responds_and_only_the_current_value() -> None:
    cells: list[tuple[Any, Acceptor | None]] = [(None, None)] * 3
    chosen = Creator(cells, "x").finish(A, B)
    assert isinstance(chosen, Version)
    Creator(cells, "x", repair(setup_of("x"), chosen)).finish(A, B)
    assert cells[C] == (None, None)
    Creator(cells, "x", repair(setup_of("x"), chosen)).finish(A, B, C)
    assert [cell and cell.value for _, cell in cells] == [b"x"] * 3

    cells[:] = [(None, None)] * 3
    Creator(cells, "y").finish(A, B)
    Creator(cells, "x", repair(setup_of("x"), chosen)).finish(A, B, C)
    assert cells[C] == (None, None)


def test_settle_is_refused_without_a_majority() -> None:
    with pytest.raises(StopIteration) as stop:
        next(settle(setup_of("x"), [NO_RESPONSE] * 3))
    assert stop.value.value is WriteFailure.REFUSED
