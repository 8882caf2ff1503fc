"""Findings about this host's clock and its suspend history. Pure."""

from collections.abc import Iterator
from dataclasses import dataclass

from politics.ops.doctor.findings import Finding, advice, danger, fine


@dataclass(frozen=True, slots=True)
class Host:
    """Measurements of this host.

    Attributes:
        clock: The name of the clock that times leases.
        counts_sleep: Whether that clock advances while the host is suspended.
        slept: Seconds spent suspended since boot; None if unknown.
    """

    clock: str
    counts_sleep: bool
    slept: float | None


def check_host(host: Host) -> Iterator[Finding]:
    """Yield the findings about this host."""
    if host.counts_sleep:
        yield fine("clock", f"is suitable for leases: it keeps running during suspend ({host.clock})")
    else:
        yield danger(
            "clock",
            f"leases are timed by {host.clock}, which may stop during suspend",
            "disable suspend, or use Linux or macOS",
        )
    if host.slept is not None and host.slept > 1:
        yield advice(
            "sleep",
            f"this host has been suspended for {host.slept:.0f} s since boot; a suspended leader loses its lease",
            "disable suspend on hosts that run workers",
        )
