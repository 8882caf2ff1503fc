"""A jump of `fake_clock.fast_forward` is a whole number of every lease's renewal periods."""

import contextlib

import pytest

from election import Candidate, LeasePolicy
from politics.testing import Rehearsal


def remaining_after(method: str, ttls: tuple[float, ...]) -> list[float]:
    """Hold a lease with each TTL, pass time with this method of the clock, and return what is left of each."""
    with Rehearsal() as test, contextlib.ExitStack() as stack:
        candidates = [Candidate(test.store.link(), f"{ttl} s", LeasePolicy(ttl), clock=test.clock) for ttl in ttls]
        terms = [stack.enter_context(candidate.campaign()) for candidate in candidates]
        getattr(test.clock, method)(400.1)
        return [term.remaining() for term in terms]


@pytest.mark.parametrize("ttls", [(2.5,), (10, 7)], ids=["fraction", "coprime"])
def test_renewals_keep_their_timing(ttls: tuple[float, ...]) -> None:
    assert remaining_after("fast_forward", ttls) == pytest.approx(remaining_after("advance", ttls), abs=0.005)
