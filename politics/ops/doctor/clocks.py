"""Findings about clock skew between leaders and this host. Pure.

A record carries its leader's wall clock at the time of the write. If the record changed between two of our reads, the
write happened between them. The reported skew is therefore a lower bound: the true skew may be larger by the time
between the reads.
"""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass

from election.record import Record, State
from politics.ops.doctor.findings import Finding, advice, danger, fine
from politics.worker.cron import ticks

DIFFERS = 2.0
"""Smaller skew is not reported."""


@dataclass(frozen=True, slots=True)
class Look:
    """A record, with the local Unix time just before and just after it was read."""

    group: str
    record: Record
    asked: float
    answered: float


@dataclass(frozen=True, slots=True)
class Difference:
    """The skew of a leader's wall clock. `ahead` is a lower bound in seconds, and is negative if it is behind."""

    group: str
    leader: str
    ahead: float
    scheduled: bool


def compare(before: Sequence[Look], after: Sequence[Look]) -> Iterator[Difference]:
    """Yield the skew of each leader whose record changed between the two reads.

    An unchanged record is older than the first read, so it can only prove that the leader's clock is ahead.
    """
    earlier = {look.group: look for look in before}
    for look in after:
        first, at = earlier.get(look.group), look.record.at_ms / 1000
        renewed = first is not None and first.record.key != look.record.key
        ahead = max(0.0, at - look.answered)
        if renewed and first is not None and at < first.asked:
            ahead = at - first.asked
        if look.record.state is State.HELD and (renewed or ahead):
            leader = f"{look.record.host}:{look.record.pid}"
            yield Difference(look.group, leader, ahead, ticks.read_note(look.record.note) is not None)


def of_clocks(differences: Sequence[Difference]) -> Iterator[Finding]:
    """Yield the findings about clock skew."""
    for each in differences:
        subject, size = f"wall clock of {each.group}", abs(each.ahead)
        if size < DIFFERS:
            continue
        text = f"leader {skew.leader} is {size:.0f} s {'ahead of' if skew.ahead > 0 else 'behind'} this host"
        if each.scheduled and size > ticks.DOUBT_MS / 1000:
            text += ": ticks run at the wrong time, and may run twice without a warning if the record is lost"
            yield danger(subject, text, "run NTP on both hosts")
        else:
            yield advice(subject, text, "run NTP on both hosts (affects schedules, fencing tokens and status, not leases)")
    agree = [each.group for each in differences if abs(each.ahead) < DIFFERS]
    if agree:
        yield fine("wall clocks", f"this host and the leaders ({len(agree)}) agree within {SKEW_THRESHOLD_SECONDS:g} s")
