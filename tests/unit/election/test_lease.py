"""`LeasePolicy` validation and derived timings."""

from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from election import BadPolicy, LeasePolicy
from election.lease import MAX_TTL_SECONDS, MIN_TTL_SECONDS, Lease, reject_fast_failover
from election.record import Record, State


@pytest.mark.parametrize("ttl", [MIN_TTL_SECONDS, 0.5, 10, MAX_TTL_SECONDS])
def test_valid_ttl(ttl: float) -> None:
    assert LeasePolicy(ttl).ttl == ttl


@pytest.mark.parametrize(
    "ttl", [0, -1, 0.0999, 3600.1, float("nan"), float("inf"), float("-inf"), 10**400, "soon", None, True, 1j]
)
def test_invalid_ttl(ttl: Any) -> None:
    with pytest.raises(BadPolicy, match="lease_ttl"):
        LeasePolicy(ttl)


@pytest.mark.parametrize(("field", "value"), [("drift", -0.1), ("drift", 0.3), ("poll_every", 0), ("poll_every", 11)])
def test_invalid_drift_or_poll_interval(field: str, value: float) -> None:
    with pytest.raises(BadPolicy, match=field):
        LeasePolicy(10, **{field: value})


@pytest.mark.parametrize(("ttl", "poll"), [(0.1, 0.05), (2, 0.05), (4, 0.1), (10, 0.25), (3600, 0.25)])
def test_default_poll_interval(ttl: float, poll: float) -> None:
    assert LeasePolicy(ttl).poll == poll


@given(st.floats(MIN_TTL_SECONDS, MAX_TTL_SECONDS), st.floats(0, 0.2))
def test_timings_are_ordered(ttl: float, drift: float) -> None:
    policy = LeasePolicy(ttl, drift)
    assert 0 < policy.retry_every < policy.renew_every < 2 * policy.renew_every < policy.trusted
    assert policy.trusted <= ttl <= policy.distrusted(ttl)


def test_lease_counts_from_its_send_time() -> None:
    lease = Lease(Record(1, "me", 1, 10_000, State.HELD), "version", 100.0, LeasePolicy(10, 0.01))
    assert (lease.deadline, lease.renew_at) == (109.9, 100 + 10 / 3)


def test_api_without_fast_failover_rejects_only_turning_it_on() -> None:
    reject_fast_failover(False, "Shared")
    with pytest.raises(BadPolicy, match="Shared does not support fast_failover"):
        reject_fast_failover(True, "Shared")
