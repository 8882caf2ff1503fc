"""When an isolated run is stopped if its lease is not renewed. Pure. See "Isolated runs" in contributing/proof.md."""

from typing import NamedTuple

from election.lease import kill_margin, stop_margin


class RunDeadlines(NamedTuple):
    """Times on the lease's clock. Each renewal moves them."""

    ask_at: float
    """The worker sets `term.lost`."""
    end_at: float
    """The worker kills the job, and sends SIGTERM to its commands."""
    kill_at: float
    """The watchdog kills whatever is left, even if the worker is frozen."""


def deadlines_before(expires_at: float, ttl: float) -> RunDeadlines:
    """Return the deadlines of a run whose lease is valid until `expires_at`."""
    return RunDeadlines(
        ask_at=expires_at - stop_margin(ttl), end_at=expires_at - ttl / 4, kill_at=expires_at - kill_margin(ttl)
    )
