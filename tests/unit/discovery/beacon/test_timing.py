"""How heartbeat intervals and reply delays scale with the size of the network."""

import pytest

from discovery.beacon.timing import (
    EXPIRY_HEARTBEATS,
    LARGE_NETWORK_ANNOUNCEMENTS,
    MAX_GROWTH_FACTOR,
    MAX_HEARTBEAT_SECONDS,
    MAX_REPLY_WINDOW_SECONDS,
    QUERY_TIMEOUT_SECONDS,
    next_heartbeat_seconds,
    reply_cooldown_seconds,
    reply_window_seconds,
)
from politics.peers.peer import DISCOVERY_SECONDS


def settled(period: float, announcements: int, pace: float = 0.0) -> float:
    """Return the heartbeat interval that a beacon converges to."""
    pace = pace or period
    for _ in range(100):
        pace = next_heartbeat_seconds(pace, period, announcements)
    assert next_heartbeat_seconds(pace, period, announcements) == pace
    return pace


@pytest.mark.parametrize("period", [0.1, 4.0, 60.0])
def test_small_network_uses_the_configured_period(period: float) -> None:
    assert (
        settled(period, 0)
        == settled(period, LARGE_NETWORK_ANNOUNCEMENTS)
        == settled(period, LARGE_NETWORK_ANNOUNCEMENTS, pace=MAX_HEARTBEAT_SECONDS)
        == period
    )


def test_period_grows_with_the_square_root_up_to_a_minute() -> None:
    assert settled(4.0, 160) == pytest.approx(8.0, rel=0.25)
    assert settled(4.0, 4000) == pytest.approx(40.0, rel=0.25)
    assert settled(4.0, 10**6) == MAX_HEARTBEAT_SECONDS
    assert settled(60.0, 10**6) == 60.0
    rates = [announcements / settled(4.0, announcements) for announcements in (40, 160, 1000, 10_000)]
    assert rates == sorted(rates)
    assert rates[-1] <= 300


def test_one_heartbeat_may_be_lost_while_the_period_grows() -> None:
    pace = 4.0
    for _ in range(20):
        after = next_heartbeat_seconds(pace, 4.0, 10_000)
        assert after <= MAX_GROWTH_FACTOR * pace
        assert pace + after < EXPIRY_HEARTBEATS * pace
        pace = after


def test_small_changes_in_network_size_keep_the_period() -> None:
    pace = settled(4.0, 1000)
    assert all(next_heartbeat_seconds(pace, 4.0, announcements) == pace for announcements in range(950, 1050))
    down, up = (settled(4.0, announcements, pace) for announcements in (400, 2500))
    assert down < pace < up


def test_reply_window_grows_with_the_network_but_fits_the_listen_time() -> None:
    assert (
        reply_window_seconds(1)
        == reply_window_seconds(10)
        < reply_window_seconds(100)
        < reply_window_seconds(700)
        < reply_window_seconds(10_000)
        == reply_window_seconds(20_000)
        == MAX_REPLY_WINDOW_SECONDS
    )
    assert all(
        max(reply_window_seconds(announcements), reply_cooldown_seconds(announcements))
        < QUERY_TIMEOUT_SECONDS
        < DISCOVERY_SECONDS
        for announcements in range(0, 20_000, 100)
    )
