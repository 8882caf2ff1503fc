"""The times of a beacon: how often it repeats what it announces, and how long others believe it. Pure.

Each announcement that is heard costs a listener time. So where many are heard, each beacon repeats its own less often,
and answers are spread. Every beacon decides this by itself. All beacons of a network hear the same announcements, so
they come to about the same times.
"""

from __future__ import annotations

import math

PERIOD = 3.0
"""Seconds between two heartbeats, unless a beacon is given another period."""
PERIODS = 3
"""Periods without a heartbeat after which an announcement expires. So two heartbeats may be lost.

Services in a ring live as long. docs/registry.md and docs/monitoring.md say this number, too."""
LIFETIME = PERIODS * PERIOD
"""Seconds after which an announcement with the default period expires. It may be one second more."""
SHORTEST, LONGEST = 0.1, 60.0
"""The limits of a period, in seconds."""
CROWD = 40
"""Announcements on the network up to which the period is the one that was set."""
STEP = 1.5
"""The factor by which the period grows at most, from one heartbeat to the next. So even if a heartbeat is lost
meanwhile, the next one comes before the announcement expires."""
KEPT = 1.25
"""The period is not changed while it is within this factor of the ideal one: every listener has to parse a change."""
PER_NAME, LONGEST_SPREAD = 0.0005, 0.5
"""Seconds over which answers are spread, for each announcement that is heard, and at most."""
LONGEST_REST = 0.3
"""The most seconds between two answers of a beacon. A registry listens for 0.4 s before it takes a name."""
ANSWERED = 0.9
"""Seconds after which all beacons have answered a question."""
MAX_REPLY_DELAY_SECONDS = 1.3
"""How long zeroconf may queue a reply (1.2 s, plus a margin). The reply carries the records from when it was queued."""


def next_heartbeat_seconds(pace: float, period: float, heard: int) -> float:
    """Return the seconds until the next heartbeat.

    They grow with the square root of the number of announcements: to twice the period at 160, to sixteen times at
    10,000, and never to more than a minute. If they grew in proportion, listeners would always pay the same, but among
    a thousand announcements a crash would be noticed only after minutes.

    Args:
        pace: the seconds between the last two heartbeats.
        period: the period that was set. The result is never less.
        heard: how many announcements are heard.
    """
    wanted = max(period, min(LONGEST, period * math.sqrt(heard / CROWD)))
    if pace / KEPT <= wanted <= pace * KEPT and wanted != period:
        return pace
    return min(wanted, pace * STEP)


def record_ttl_seconds(period: float) -> int:
    """Return the lifetime of a DNS record: whole seconds, and more than the 1 second of a goodbye."""
    return max(2, math.ceil(PERIODS * period))


def reply_window_seconds(heard: int) -> float:
    """Return the seconds within which every beacon answers a question, each at a random moment.

    An answer is a multicast packet, and serves all who have asked until then. If all answered at once, the buffer of a
    listener would overflow: it may hold fewer than two hundred packets. An answer to the asker alone could not be
    shared, and would need a port for each process, because all processes of a machine share 5353. And a stranger could
    have it sent to a victim, by asking in the victim's name.
    """
    return min(LONGEST_SPREAD, max(0.03, PER_NAME * heard))


def rest(heard: int) -> float:
    """Return the seconds for which a beacon that has answered does not answer again.

    So if all machines start together, each answers a few times a second, and not once for each of the others.
    """
    return max(0.1, min(LONGEST_REST, 4 * PER_NAME * heard))
