"""The fencing tokens of `politics.testing` cannot fence out a real leader, and still date their terms."""

from datetime import UTC, datetime
from pathlib import Path
from unittest.mock import Mock

import pytest

from election import FenceGuard, LeasePolicy, Lock
from election.cell import LeaseCell
from election.locks.claims import ClaimAttempt
from election.rules import View
from election.tokens import elected_ms
from politics import Term, TokenWorker, run_history
from politics.testing import Rehearsal


@pytest.mark.parametrize("year", [2031, 2070, 2400])
def test_guard_admits_a_real_token_after_simulated_ones(tmp_path: Path, year: int) -> None:
    fences = []

    def write(fence: int) -> None:
        with FenceGuard("stock").locked(tmp_path, fence):
            fences.append(fence)

    with Rehearsal() as test:
        test.clock.advance_to(datetime(year, 1, 1, tzinfo=UTC))
        for _ in range(3):
            with Lock("stock") as term:
                write(term.fence)
    with Lock("stock", store="memory://") as term:
        write(term.fence)
    assert fences == sorted(set(fences))
    assert len(fences) == 4


def test_history_dates_a_crashed_run_in_simulated_time(two_workers, fake_clock) -> None:
    class Mailer(TokenWorker):
        group = "mailer"
        iteration_length = 3600

        def perform(self, term: Term) -> None:
            term.lost.wait(600)

    start = fake_clock.date
    web1, _web2 = two_workers(Mailer)
    fake_clock.advance(5)
    fake_clock.pause(web1)
    fake_clock.advance(120)
    (crash,) = run_history("mailer")
    assert crash.outcome == "interrupted"
    assert start <= crash.started < fake_clock.date


@pytest.mark.parametrize(
    ("fence", "expected"),
    [(0, 0), (1_899_999_000_000, 1_899_999_000_000), (899_999_000_000, 1_899_999_000_000)],
    ids=["none", "real", "simulated"],
)
def test_token_tells_when_its_term_began(fence: int, expected: int) -> None:
    assert elected_ms(fence, written_ms=1_900_000_000_000) == expected


def test_claim_that_has_waited_in_a_backlog_keeps_a_simulated_token(fake_clock, fake_store) -> None:
    register = fake_store.link()
    version = register.swap("other", b"-", None)
    claim = ClaimAttempt(LeaseCell(register, "stock"), LeasePolicy(10), Mock(), fake_clock, View(), version)
    first = claim.request.record.fence
    fake_clock.advance(8)
    assert claim.fresh_request().record.fence == first + 8000
