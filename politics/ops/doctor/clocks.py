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

SKEW_THRESHOLD_SECONDS = 2.0
"""Smaller skew is not reported."""
RENEWAL_SLACK_SECONDS = 1.0
"""How late a busy leader may renew its lease."""
USUAL_WAIT_SECONDS = 6.0
"""The doctor always waits for a renewal that takes at most this long, as the default lease seems to during a run."""
LONGEST_WAIT_SECONDS = 31.0
"""It waits up to this long for a leader whose clock seems to be behind. That covers a lease of one minute."""


@dataclass(frozen=True, slots=True)
class TimedRead:
    """A record, with the local Unix time just before and just after it was read."""

    group: str
    record: Record
    started: float
    finished: float


@dataclass(frozen=True, slots=True)
class ClockSkew:
    """The skew of a leader's wall clock. `ahead` is a lower bound in seconds, and is negative if it is behind."""

    group: str
    leader: str
    ahead: float
    scheduled: bool


def seconds_until_renewal(read: TimedRead, *, has_members: bool) -> float:
    """Return how long after `read` to read the lease again, or 0 if its renewal is not worth waiting for.

    An old record comes from a leader that is either dead or behind, and only a renewal tells which.
    """
    period = read.record.ttl / 3 + RENEWAL_SLACK_SECONDS  # as in `LeasePolicy.renew_every`
    age = read.started - read.record.at_ms / 1000
    seems_behind = has_members and age > period
    limit = LONGEST_WAIT_SECONDS if seems_behind else USUAL_WAIT_SECONDS
    if period > limit:
        return 0.0
    return period


def compare(before: Sequence[TimedRead], after: Sequence[TimedRead]) -> Iterator[ClockSkew]:
    """Yield the skew of each leader for which the two reads are evidence.

    A record that changed between the reads can show that the leader's clock is ahead or behind. An unchanged record may
    have any age, so it counts only if it shows that the clock is ahead.
    """
    earlier = {read.group: read for read in before}
    for read in after:
        first = earlier.get(read.group)
        at = read.record.at_ms / 1000
        ahead = max(0.0, at - read.finished)  # positive if it was stamped after we had read it
        renewed = False
        if first is not None and first.record.key != read.record.key:
            renewed = True
            if at < first.started:  # it was written after the first read, but stamped before it
                ahead = at - first.started
        is_evidence = renewed or ahead > 0
        if read.record.state is State.HELD and is_evidence:
            leader = f"{read.record.host}:{read.record.pid}"
            yield ClockSkew(read.group, leader, ahead, ticks.read_note(read.record.note) is not None)


def check_clocks(skews: Sequence[ClockSkew]) -> Iterator[Finding]:
    """Yield the findings about clock skew."""
    for skew in skews:
        subject = f"wall clock of {skew.group}"
        size = abs(skew.ahead)
        if size < SKEW_THRESHOLD_SECONDS:
            continue
        direction = "ahead of" if skew.ahead > 0 else "behind"
        text = f"leader {skew.leader} is {size:.0f} s {direction} this host"
        if skew.scheduled and size > ticks.DOUBT_MS / 1000:
            text += ": ticks run at the wrong time, and may run twice without a warning if the record is lost"
            yield danger(subject, text, "run NTP on both hosts")
        else:
            yield advice(
                subject, text, "run NTP on both hosts (affects schedules, fencing tokens and status, not leases)"
            )
    agree = [skew.group for skew in skews if abs(skew.ahead) < SKEW_THRESHOLD_SECONDS]
    if agree:
        yield fine("wall clocks", f"this host and the leaders ({len(agree)}) agree within {SKEW_THRESHOLD_SECONDS:g} s")
