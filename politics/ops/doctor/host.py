"""Findings of `politics doctor` about this machine: its clock and its sleep. Pure."""

from collections.abc import Iterator
from dataclasses import dataclass

from politics.ops.doctor.findings import Finding, advice, danger, fine


@dataclass(frozen=True, slots=True)
class Machine:
    """What was measured of this machine.

    `clock` is the clock that times leases, and `counts_sleep` whether it goes on while the machine sleeps. `slept` is
    for how many seconds it has slept, None if that is unknown.
    """

    clock: str
    counts_sleep: bool
    slept: float | None


def of_machine(machine: Machine) -> Iterator[Finding]:
    """Yield the findings about the clock and sleep."""
    if machine.counts_sleep:
        yield fine("clock", f"leases are timed by {machine.clock}, which counts while the machine sleeps")
    else:
        yield danger(
            "clock",
            f"leases are timed by {machine.clock}, which may stand still while the machine sleeps",
            "keep this machine awake, or use Linux or macOS",
        )
    if machine.slept is not None and machine.slept > 1:
        yield advice(
            "sleep",
            f"this machine has slept for {machine.slept:.0f} s since it started: a leader loses its lease meanwhile",
            "do not let a machine sleep that may lead",
        )
