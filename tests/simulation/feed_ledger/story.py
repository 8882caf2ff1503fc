"""A seed's plan, and all that the judge knows of how it went. Items are numbers, and times are in seconds."""

import math
import random
from dataclasses import dataclass, field

from tests.simulation.ledger.plans import Step
from tests.simulation.ledger.story import Event

SOURCES = ("list", "generator", "growing list", "lines", "rows", "shrinking rows", *["directory"] * 3, "lazy directory")
"""A directory comes up most often, because it changes under every feeder."""
RESTARTS = ("restart_one", "restart_all", "rolling_deployment", "crash", "retry")
LOSSES = ("short_outage", "long_outage")


@dataclass(frozen=True)
class Plan:
    """A feed's settings, and what happens to it.

    Args:
        roles: for each host, whether its script does "feed", "work" or "both".
        durations: how long the work on each item takes.
        bad_items: the items that fail until the owner repairs them.
        listing_seconds: how long a source's function takes.
    """

    source: str
    roles: tuple[str, ...]
    durations: tuple[float, ...]
    steps: tuple[Step, ...]
    attempts: int = 1
    bad_items: frozenset[int] = frozenset()
    listing_seconds: float = 0.0


def plan_for(seed: int) -> Plan:
    rng = random.Random(seed)
    roles = rng.choice([("both",), ("both", "both"), ("both", "both", "work"), ("feed", "work", "work")])
    count = rng.randint(10, 14) * len(roles)
    actions = RESTARTS + LOSSES if rng.random() < 0.4 else RESTARTS
    steps = []
    for _ in range(rng.randint(3, 6)):
        pause = rng.choice([rng.uniform(0.1, 2), rng.uniform(2, 16)])
        steps.append(Step(rng.choice(actions), pause, seed=rng.getrandbits(32)))
    return Plan(
        SOURCES[seed % len(SOURCES)],
        roles,
        durations=tuple(rng.uniform(0.3, rng.choice([2, 2, 2, 12])) for _ in range(count)),
        steps=tuple(steps),
        attempts=rng.choice([1, 1, 2, 3]),
        bad_items=frozenset(rng.sample(range(count), rng.randint(0, count // 4))),
        listing_seconds=rng.choice([0, 0.4]),
    )


@dataclass
class Attempt:
    """An entry in the ledger. `outcome` is "done", "failed" or "stopped", or "unfinished" if the work wrote no end."""

    item: int
    process: int
    start: float
    end: float = math.inf
    outcome: str = "unfinished"


@dataclass
class Story:
    """What happened.

    Args:
        item_count: how many items the source has had.
        reduced: the items whose results reached `reduce`.
        errors: what the scripts raised, and which of them never ended.
        repaired_at: when the owner repaired the bad items of the finished feed, and requested their retry.
    """

    plan: Plan
    item_count: int
    ledger: list[Attempt] = field(default_factory=list)
    reduced: list[int] = field(default_factory=list)
    events: list[Event] = field(default_factory=list)
    errors: list[str] = field(default_factory=list)
    repaired_at: float = math.inf
