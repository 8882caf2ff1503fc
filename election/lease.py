"""How long a lease is, for its holder and for others: deadlines and margins. Pure."""

from dataclasses import dataclass, field
from typing import Any

from election.durations import Duration, total_seconds
from election.errors import BadPolicy
from election.record import MAX_TTL, Record

MIN_TTL = 0.1


@dataclass(frozen=True, slots=True, init=False)
class LeasePolicy:
    """The timings of a lease, in seconds. Every candidate of a name uses the same `ttl` and `drift`.

    `ttl`: a leader that falls silent is replaced after this time. `drift`: how much too fast or too slow a clock may
    run; 0.01 means 1 %. The holder counts the lease as that much shorter, and a challenger as that much longer.
    `poll_every`: seconds between two looks of a standby. None means a fortieth of the ttl, at least 0.05 and at most
    0.25.

    Raises:
        BadPolicy: a value is not a number or is out of range, or the values cannot work together.
    """

    ttl: float = 10.0
    drift: float = 0.01
    poll_every: float | None = None

    def __init__(self, ttl: Duration = 10.0, drift: float = 0.01, poll_every: Duration | None = None) -> None:
        object.__setattr__(self, "ttl", total_seconds(ttl))
        object.__setattr__(self, "drift", drift)
        object.__setattr__(self, "poll_every", total_seconds(poll_every))
        self.__post_init__()

    def __post_init__(self) -> None:
        _check("lease_ttl", self.ttl, MIN_TTL, MAX_TTL)
        _check("drift", self.drift, 0.0, 0.2)
        if self.poll_every is not None:
            _check("poll_every", self.poll_every, 0.001, self.ttl)

    @property
    def poll(self) -> float:
        """Seconds between two looks of a standby."""
        return self.poll_every or min(0.25, max(0.05, self.ttl / 40))

    @property
    def renew_every(self) -> float:
        """Seconds between two renewals. Two in a row may fail before the lease is over."""
        return self.ttl / 3

    @property
    def retry_every(self) -> float:
        """Seconds between two tries of a renewal that the store did not answer."""
        return self.ttl / 30

    @property
    def trusted(self) -> float:
        """Seconds for which a write proves leadership. They count from a moment before it was sent."""
        return self.ttl * (1 - self.drift)

    @property
    def longest_pause(self) -> float:
        """The most seconds between two tries of a store that does not answer.

        It is a tenth of the ttl, at most half a second, and at least a poll. So somebody leads within a lease, a poll
        and a second after the store is back. In the worst case a try has just begun when the store comes back. That try
        takes up to half a second, and so does the pause after it.
        """
        return max(self.poll, min(0.5, self.ttl / 10))

    def distrusted(self, ttl: float) -> float:
        """Return after how many seconds a lease of that `ttl` is free, if a challenger has seen no change meanwhile."""
        return ttl * (1 + self.drift)


@dataclass(slots=True)  # not frozen, which would cost a microsecond for each renewal
class Lease:
    """What a holder knows: the record of its takeover, the version of its last write, and when that write was sent.

    Never change a lease: each renewal makes a new one.
    """

    record: Record
    version: Any
    sent: float
    policy: LeasePolicy
    deadline: float = field(init=False)
    """The moment on the holder's clock at which the lease is over."""
    renew_at: float = field(init=False)
    """When to renew."""

    def __post_init__(self) -> None:
        self.deadline = self.sent + self.policy.trusted
        self.renew_at = self.sent + self.policy.renew_every


def _check(what: str, value: object, low: float, high: float) -> None:
    if isinstance(value, bool) or not isinstance(value, int | float) or value != value:  # the last: not a number
        raise BadPolicy(f"{what} must be a number of seconds, not {value!r}")
    if not low <= value <= high:
        raise BadPolicy(f"{what} must be between {low:g} and {high:g}, not {value!r}")
