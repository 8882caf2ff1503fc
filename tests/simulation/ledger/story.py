"""All that the judge knows: the job's settings, its ledger, and what the test did. Times are in seconds."""

import math
from dataclasses import dataclass, field

DAY_SECONDS = 300
"""The time between two regular runs."""
RUN_SECONDS = 14
"""How long a run takes. That is longer than a lease, so a long outage stops some runs, and others end during it."""
BACKOFF_SECONDS = 60
"""The longest delay before a retry. The shortest is half of it."""


@dataclass(frozen=True)
class Job:
    """A job's settings.

    Args:
        kind: "interval", "sticky" or "schedule" for a `TokenWorker`, or "scheduler".
        on_failover: "rerun" or "skip".
        on_error: "done", "retry", or "backoff" for a `Retry` that never runs out of attempts.
    """

    kind: str
    on_failover: str = "rerun"
    on_error: str = "done"

    @property
    def has_ticks(self) -> bool:
        return self.kind in ("schedule", "scheduler")

    def __str__(self) -> str:
        return f"{self.kind}-{self.on_failover}-{self.on_error}"


@dataclass(frozen=True)
class Run:
    """An entry in the ledger. `outcome` is "done", "failed" or "stopped", or "unfinished" if the job wrote no end."""

    process: int
    start: float
    tick: float | None
    end: float = math.inf
    outcome: str = "unfinished"


@dataclass(frozen=True)
class Event:
    """Something that happened to the hosts.

    Args:
        kind: the name of the method of `Hosts`.
        start, end: when it began, and when the store and all the workers were back.
        loses_data: whether the store lost the job's record.
        before, after: the processes that were running at `start` and at `end`.
        is_in_a_run: whether the ledger's last run was unfinished at `start`.
    """

    kind: str
    start: float
    end: float
    loses_data: bool
    before: frozenset[int]
    after: frozenset[int]
    is_in_a_run: bool = False


@dataclass(frozen=True)
class Command:
    """A "pause", "resume", "trigger", "backfill" or "cancel" that was accepted. Only a backfill has a `tick`."""

    kind: str
    at: float
    tick: float | None = None


@dataclass
class Story:
    """What happened from `start`, when the first worker started, to `end`. `exits` says when each process ended.

    `elections` has the time and the winner of each election. Only tests that need a certain winner read it.
    """

    job: Job
    start: float
    end: float = math.inf
    ledger: list[Run] = field(default_factory=list)
    events: list[Event] = field(default_factory=list)
    commands: list[Command] = field(default_factory=list)
    exits: dict[int, float] = field(default_factory=dict)
    elections: list[tuple[float, int]] = field(default_factory=list)
