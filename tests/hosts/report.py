"""Pure analysis of a chaos run's event log: violated guarantees, and time without a leader."""

import itertools
import re
from collections import Counter
from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import Any

from election.testing import Claim, Verifier

TTL, DRIFT, POLL = 1.0, 0.01, 0.05
"""The workers' lease duration, assumed clock drift and polling interval."""

MAX_GAP_SECONDS = TTL * (1 + DRIFT) + POLL + 1.0
"""The maximum seconds without a leader after a single fault, allowing one second for scheduling delays."""
MAX_TOLERATED_GAP_SECONDS = TTL / 2
"""The maximum seconds between claims that host load can explain, after a quorum loses one server."""
_SKIP_MESSAGE = re.compile(r"(?:skipping missed|not rerunning) (?:iteration|slot)s? (\d+)(?: to (\d+))?")
OVERLAPPING = "two overlapping"

Event = dict[str, Any]


@dataclass(frozen=True)
class Injection:
    """One fault or several overlapping ones, with start and end times. See `faults.Fault` for the flags."""

    kind: str
    started_at: float
    ended_at: float
    store_outage: bool = False
    loses_history: bool = False
    tolerated: bool = False
    rolls_back: bool = False


@dataclass
class Report:
    """The findings of a run. It passed if `broken` is empty."""

    injections: list[Injection]
    late: list[str] = field(default_factory=list)
    disruptions: list[str] = field(default_factory=list)
    overlaps: list[str] = field(default_factory=list)
    repeated: list[str] = field(default_factory=list)
    left_behind: list[str] = field(default_factory=list)
    errors: list[str] = field(default_factory=list)
    terms: int = 0
    fast_failovers: int = 0
    slots: Counter[str] = field(default_factory=Counter)
    fenced_off: int = 0
    effects: int = 0
    longest: float = 0.0
    after: dict[str, float] = field(default_factory=dict)
    recovery: dict[str, float] = field(default_factory=dict)
    job_figures: dict[str, int] = field(default_factory=dict)
    lock_figures: dict[str, int] = field(default_factory=dict)

    @property
    def broken(self) -> list[str]:
        """One line for each violation."""
        return self.overlaps + self.repeated + self.left_behind + self.errors

    def __str__(self) -> str:
        faults = Counter(injection.kind for injection in self.injections)
        figures = {
            "faults injected": sum(faults.values()),
            "terms": self.terms,
            "overlaps": len(self.overlaps),
            "slots run": self.slots["run"],
            "slots rerun as a takeover": self.slots["rerun"],
            "slots rerun without takeover": len(self.repeated),
            "slots skipped": self.slots["skipped"],
            "slots skipped silently": self.slots["silent"],
            "slot sequences started at 1": self.slots["sequences"],
            "writes": self.effects,
            "writes fenced off": self.fenced_off,
            **self.job_figures,
            **self.lock_figures,
            "processes left behind": len(self.left_behind),
            "longest time without a leader": f"{self.longest:.2f} s",
            f"single faults above {MAX_GAP_SECONDS:.2f} s": len(self.late),
        }
        if self.fast_failovers:
            figures["fast failovers"] = self.fast_failovers
        if any(injection.tolerated for injection in self.injections):
            figures[f"losses of one server above {MAX_TOLERATED_GAP_SECONDS:.2f} s"] = len(self.disruptions)
        lines = [f"{what:<31} {figure}" for what, figure in figures.items()]
        lines += self.late + self.disruptions + [f"BROKEN: {line}" for line in self.broken]
        lines.append(f"{'fault':<29} times   longest without a leader     longest recovery after the fault")
        for kind, times in sorted(faults.items()):
            lines.append(f"{kind:<29} {times:5} {self.after[kind]:24.2f} s {self.recovery[kind]:34.2f} s")
        return "\n".join(lines)


def analyze(events: Iterable[Event], injections: list[Injection], bound: float = MAX_GAP_SECONDS) -> Report:
    """Analyse the events, given in log order.

    A single fault counts as late if it leaves the group without a leader for more than `bound` seconds.
    """
    report, events = Report(injections), list(events)
    claims = [event for event in events if "until" in event]
    terms = list(_terms(events, claims))
    report.terms, report.fast_failovers = len(terms), _count_fast_failovers(events, claims)
    report.overlaps += itertools.chain(_overlaps(terms), _early_takeovers(events))
    for sequence in _slot_sequences(events, injections):
        report.repeated += _repeated(sequence)
        report.slots += _count(sequence, events) + Counter({"sequences": 1})
    # All workers use one store, so any split-brain warning is false.
    report.errors += [f"{e['who']}: {e['text']}" for e in events if "SPLIT" in e.get("text", "")]
    report.effects = sum(event["event"] == "effect" for event in events)
    report.fenced_off = sum(event["event"] == "fenced off" for event in events)
    times = sorted(claim["t"] for claim in claims)
    report.longest = longest(times)
    for this, following in _following(injections):
        gap = longest(times, this.started_at, following.started_at if following else float("inf"))
        wait = next((t for t in times if t > this.ended_at), this.ended_at) - this.ended_at
        # There can be no leader while the store is unavailable, so count from the end of such a fault.
        if (wait if this.store_outage else gap) > bound and this.kind != OVERLAPPING:
            report.late.append(f"LATE: {this} left no leader for {gap:.2f} s, {wait:.2f} s of it after the fault")
        if this.tolerated and gap > MAX_TOLERATED_GAP_SECONDS:
            report.disruptions.append(f"DISRUPTED: {this} left no leader for {gap:.2f} s")
        report.after[this.kind] = max(gap, report.after.get(this.kind, 0.0))
        report.recovery[this.kind] = max(wait, report.recovery.get(this.kind, 0.0))
    return report


def longest(times: list[float], since: float = 0.0, until: float = float("inf")) -> float:
    """Return the longest gap between claims that starts in this interval, shifted earlier by a few claims."""
    since, until = since - 0.1, until - 0.1
    return max((b - a for a, b in itertools.pairwise(times) if since < a < until), default=0.0)


def _terms(events: list[Event], claims: list[Event]) -> Iterable[Claim]:
    """Merge the claims of each worker and fencing token into one interval."""
    resigned = {(e["who"], e["fence"]): e["t"] for e in reversed(events) if e["event"] in ("lost", "over")}
    exited = {e["who"]: e["t"] for e in events if e["event"] == "exit"}
    # Logged only with `fast_failover`. Overlapping faults may kill a worker that is already dead.
    killed = {e["who"]: e["t"] for e in reversed(events) if e["event"] == "killed"}
    by_term: dict[tuple[str, int], list[Event]] = {}
    for claim in claims:
        by_term.setdefault((claim["who"], claim["fence"]), []).append(claim)
    for (who, fence), mine in by_term.items():
        until = max(claim["until"] for claim in mine)
        end = min(resigned.get((who, fence), until), exited.get(who, until))
        # A term that ended before its claimed deadline was resigned, so it is only known to last until its last claim.
        last_claim = max(claim["t"] for claim in mine)
        last = last_claim if end < until else max(last_claim, min(until, killed.get(who, until)))
        yield Claim(min(claim["t"] for claim in mine), last, fence, who)


def _count_fast_failovers(events: list[Event], claims: list[Event]) -> int:
    """Count the killed leaders that were replaced before their lease expired."""
    killed = {e["who"] for e in events if e["event"] == "killed"}
    ended = {(e["who"], e["fence"]) for e in events if e["event"] in ("lost", "over")}
    return sum(
        one["who"] in killed and (one["who"], one["fence"]) not in ended and other["t"] < one["until"]
        for one, other in itertools.pairwise(claims)
        if other["fence"] > one["fence"]
    )


def _overlaps(terms: list[Claim]) -> Iterable[str]:
    verifier = Verifier()
    for term in terms:
        try:
            verifier.claim(term)
        except AssertionError as exc:
            yield str(exc).splitlines()[0]


def _early_takeovers(events: list[Event]) -> Iterable[str]:
    """Find logs of a lease being taken before its holder's deadline, which means that there were two leaders."""
    return (f"{event['who']}: {event['text']}" for event in events if "taken over by" in event.get("text", ""))


def _slot_sequences(events: list[Event], injections: list[Injection]) -> Iterable[list[Event]]:
    """Split the started slots, in time order, wherever the numbering restarts.

    It may restart at 1 only after the record and its leader were lost together, since the history is then gone. After a
    rollback, it may continue from an earlier slot with a takeover.
    """
    slots = sorted((event for event in events if event["event"] == "slot"), key=lambda event: event["t"])
    periods = [(i, after.started_at if after else float("inf")) for i, after in _following(injections)]
    sequence: list[Event] = []
    for event in slots:
        active = [i for i, end in periods if i.started_at < event["t"] < end]
        restarted = event["slot"] == 1 and any(i.loses_history for i in active)
        rewound = event["takeover"] and any(i.rolls_back for i in active)
        if sequence and (restarted or (rewound and event["slot"] < sequence[-1]["slot"])):
            yield sequence
            sequence = []
        sequence.append(event)
    yield sequence


def _repeated(sequence: list[Event]) -> Iterable[str]:
    """Find slots that started again without `takeover`.

    Events are ordered by term, because a leader that was paused just before a slot starts it after its successor did.
    """
    started: dict[int, Event] = {}
    for event in sorted(sequence, key=lambda event: (event["fence"], event["t"])):
        if event["slot"] in started and not event["takeover"]:
            yield f"slot {event['slot']} started twice: {started[event['slot']]} and {event}"
        started[event["slot"]] = event


def _count(sequence: list[Event], events: list[Event]) -> Counter[str]:
    again = sum(event["takeover"] for event in sequence)
    numbers = {event["slot"] for event in sequence}
    skipped = set(range(min(numbers, default=0), max(numbers, default=0))) - numbers
    logged = [_SKIP_MESSAGE.search(event.get("text", "")) for event in events]
    silent = skipped.difference(*(range(int(m[1]), int(m[2] or m[1]) + 1) for m in logged if m))
    return Counter({"run": len(sequence) - again, "rerun": again, "skipped": len(skipped), "silent": len(silent)})


def _following(injections: list[Injection]) -> Iterable[tuple[Injection, Injection | None]]:
    return itertools.zip_longest(injections, injections[1:])
