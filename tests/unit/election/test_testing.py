"""`FakeClock` and `Verifier`."""

import threading

import pytest
from hypothesis import settings

from election.testing import Claim, FakeClock, Verifier


def test_fake_clock_moves_only_when_advanced_or_waited_on() -> None:
    moves: list[float] = []
    clock, event = FakeClock(5, on_advance=moves.append), threading.Event()
    assert (clock.now(), clock.now()) == (5, 5)
    clock.advance(2)
    assert not clock.wait(event, 3)
    event.set()
    assert clock.wait(event, 100)
    assert moves == [7, 10]


def test_on_advance_can_set_the_awaited_event() -> None:
    event = threading.Event()
    assert FakeClock(on_advance=lambda _now: event.set()).wait(event, 1)


def test_skewed_clock() -> None:
    clock = FakeClock(100)
    fast = clock.skewed(rate=2, offset=7)
    assert fast.now() == 207
    fast.wait(threading.Event(), 4)
    assert (clock.now(), fast.now()) == (102, 211)


@pytest.mark.parametrize(
    ("claims", "error"),
    [
        ([(0, 5, 1, "a"), (5, 9, 2, "b")], ""),
        ([(5, 9, 2, "b"), (0, 5, 1, "a")], ""),
        ([(0, 5, 1, "a"), (3, 8, 1, "a"), (8, 9, 2, "a")], ""),
        ([(0, 5, 1, "a"), (4, 9, 2, "b")], "two leaders at one time"),
        ([(4, 9, 2, "b"), (0, 5, 1, "a")], "two leaders at one time"),
        ([(0, 5, 1, "a"), (6, 9, 2, "b"), (5, 7, 1, "a")], "two leaders at one time"),
        ([(0, 9, 1, "a"), (3, 4, 3, "c"), (9, 9, 2, "b")], "two leaders at one time"),
        ([(0, 5, 2, "a"), (6, 9, 1, "b")], "a fence that shrinks"),
        ([(0, 5, 1, "a"), (6, 9, 1, "b")], "two leaders with one fence"),
    ],
)
def test_verifier_detects_overlaps_and_bad_fences_in_any_order(
    claims: list[tuple[float, float, int, str]], error: str
) -> None:
    verifier = Verifier()
    lines = [str(Claim(*claim)) for claim in claims]
    if error:
        with pytest.raises(AssertionError, match=error):
            verifier.read(lines)
    else:
        verifier.read(lines)
        assert [term.fence for term in verifier.terms] == sorted({claim[2] for claim in claims})


def test_verifier_accepts_a_successor_after_an_early_end() -> None:
    verifier = Verifier()
    verifier.claim(Claim(0, 10, 1, "a"))
    verifier.end(1, at=4)
    verifier.claim(Claim(4, 8, 2, "b"))
    assert verifier.terms == [Claim(0, 4, 1, "a"), Claim(4, 8, 2, "b")]


def test_claim_round_trips_through_a_log_line() -> None:
    for claim in (Claim(1 / 3, 2.5, 7, "worker 1 of 3"), Claim(0, 1, 2)):
        assert Claim.parse(f"{claim}\n") == claim


def test_hypothesis_has_no_deadline() -> None:
    assert settings().deadline is None
