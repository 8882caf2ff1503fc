"""Computes heartbeat intervals, TTLs and reply delays. Pure.

Every announcement costs every receiver CPU time, so on a large network beacons slow their heartbeats and spread their
replies. Each beacon decides independently. They all see the same announcements, so they reach similar values.
"""

import math

HEARTBEAT_SECONDS = 3.0
"""The default heartbeat period."""
EXPIRY_HEARTBEATS = 3
"""An announcement expires after this many periods without a heartbeat, so two heartbeats may be lost.

Rings and boards use the same rule, and the docs quote the number."""
EXPIRY_SECONDS = EXPIRY_HEARTBEATS * HEARTBEAT_SECONDS
"""Expiry time at the default period. Detection can take up to a second longer."""
MIN_HEARTBEAT_SECONDS = 0.1
MAX_HEARTBEAT_SECONDS = 60.0
LARGE_NETWORK_ANNOUNCEMENTS = 40
"""Heartbeats slow down above this many announcements."""
MAX_GROWTH_FACTOR = 1.5
"""Limits how much the period grows per heartbeat, so that an announcement survives a lost heartbeat meanwhile."""
HYSTERESIS_FACTOR = 1.25
"""The period stays unchanged within this factor of the ideal, because every receiver has to parse a change."""
REPLY_SECONDS_PER_ANNOUNCEMENT = 0.0005
_MIN_REPLY_WINDOW_SECONDS = 0.03
MAX_REPLY_WINDOW_SECONDS = 0.5
_MIN_REPLY_COOLDOWN_SECONDS = 0.1
_COOLDOWN_SECONDS_PER_ANNOUNCEMENT = 4 * REPLY_SECONDS_PER_ANNOUNCEMENT
MAX_REPLY_COOLDOWN_SECONDS = 0.3
"""Must stay below the 0.4 s for which a registry listens before it claims a name."""
QUERY_TIMEOUT_SECONDS = 0.9
"""Every beacon replies to a query within this time."""
REQUERY_SECONDS = 0.25
"""The interval between a new browser's queries, while it waits.

Four queries fit into a lookup's default second. The last is late enough for an Avahi reflector, which drops a record
that it has forwarded in the past 0.5 s."""
MAX_REQUERIES = 4
REQUERY_WINDOW_SECONDS = HEARTBEAT_SECONDS
"""For how long a browser counts as new. After that, heartbeats keep its cache complete."""
MAX_REPLY_DELAY_SECONDS = 1.3
"""How long zeroconf may queue a reply (1.2 s, plus a margin). The reply carries the records from when it was queued."""


def next_heartbeat_seconds(pace: float, period: float, announcements: int) -> float:
    """Return the seconds until the next heartbeat.

    The interval grows with the square root of the number of announcements: 2 periods at 160, 16 at 10,000, and at most
    a minute. Linear growth would keep the receivers' load constant, but delay crash detection by minutes.

    Args:
        pace: the previous interval.
        period: the configured period, which is the minimum.
        announcements: how many announcements are known.
    """
    scaled = period * math.sqrt(announcements / LARGE_NETWORK_ANNOUNCEMENTS)
    wanted = max(period, min(MAX_HEARTBEAT_SECONDS, scaled))
    is_close_enough = pace / HYSTERESIS_FACTOR <= wanted <= pace * HYSTERESIS_FACTOR
    if is_close_enough and wanted != period:  # a small network always returns to the exact period
        return pace
    return min(wanted, pace * MAX_GROWTH_FACTOR)


def record_ttl_seconds(period: float) -> int:
    """Return a record's TTL in whole seconds. It is always longer than the 1 second of a goodbye."""
    return max(2, math.ceil(EXPIRY_HEARTBEATS * period))


def reply_window_seconds(announcements: int) -> float:
    """Return the window within which each beacon replies to a query, at a random moment.

    Simultaneous replies would overflow a receive buffer, which may hold fewer than 200 packets. Replies are multicast,
    so one serves all pending queries. Unicast replies would need a port per process, since all processes on a host
    share 5353, and a spoofed query could direct them at a victim.
    """
    seconds = REPLY_SECONDS_PER_ANNOUNCEMENT * announcements
    return min(MAX_REPLY_WINDOW_SECONDS, max(_MIN_REPLY_WINDOW_SECONDS, seconds))


def reply_cooldown_seconds(announcements: int) -> float:
    """Return the minimum time between two replies of a beacon.

    When many hosts start together, each then replies a few times per second rather than once per query.
    """
    seconds = _COOLDOWN_SECONDS_PER_ANNOUNCEMENT * announcements
    return max(_MIN_REPLY_COOLDOWN_SECONDS, min(MAX_REPLY_COOLDOWN_SECONDS, seconds))
