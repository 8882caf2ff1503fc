"""Findings about this host's clock and its suspend history. Pure."""

from collections.abc import Iterator
from dataclasses import dataclass

from politics.ops.doctor.findings import Finding, advice, danger, fine


@dataclass(frozen=True, slots=True)
class Machine:
    """Measurements of this host.

    Attributes:
        clock: The name of the clock that times leases.
        counts_sleep: Whether that clock advances while the host is suspended.
        slept: Seconds spent suspended since boot; None if unknown.
    """

    clock: str
    counts_sleep: bool
    slept: float | None


def of_machine(machine: Machine) -> Iterator[Finding]:
    """Yield the findings about this host."""
    if machine.counts_sleep:
        yield fine("clock", f"leases are timed by {machine.clock}, which keeps running during suspend")
    else:
        yield danger(
            "clock",
            f"leases are timed by {machine.clock}, which may stop during suspend",
            "disable suspend, or use Linux or macOS",
        )
    if machine.slept is not None and machine.slept > 1:
        yield advice(
            "sleep",
            f"this host has been suspended for {machine.slept:.0f} s since boot; a suspended leader loses its lease",
            "disable suspend on hosts that run workers",
        )
