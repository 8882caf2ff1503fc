"""Turns a seed into a plan: a job, its number of workers, and the steps that the test takes."""

import random
from dataclasses import dataclass

from tests.simulation.ledger.story import RUN_SECONDS, Job

KINDS = ("interval", "sticky", "schedule", "scheduler")
POLICIES = (("skip", "done"), ("rerun", "done"), ("rerun", "backoff"), ("rerun", "retry"))
"""The values of `on_failover` and `on_error`. A worker rejects retries under "skip"."""
JOBS = [Job(kind, on_failover, on_error) for kind in KINDS for on_failover, on_error in POLICIES]

EVENTS = (
    "rolling_deployment",
    "restart_all",
    "crash",
    "new_worker",
    "short_outage",
    "long_outage",
    "eviction",
    "reboot",
)
STEPS_PER_PLAN = 20
MIN_GAP_SECONDS = 2
"""The least time between two steps. The next step often comes before the group has recovered."""


@dataclass(frozen=True)
class Step:
    """An event or a command, and when it comes.

    Args:
        action: the name of a method of `Hosts`.
        seconds: see `when`.
        when: "later" is `seconds` after the last step. "in a run" is `seconds` after a run has begun, and
            "before a run" is `seconds` before the next one is due.
        seed: decides the details, such as which worker crashes.
    """

    action: str
    seconds: float
    when: str = "later"
    seed: int = 0


@dataclass(frozen=True)
class Plan:
    job: Job
    workers: int
    steps: tuple[Step, ...]


def plan_for(seed: int) -> Plan:
    """Return this seed's plan. Consecutive seeds go through all of `JOBS`."""
    rng = random.Random(seed)
    job = JOBS[seed % len(JOBS)]
    workers = rng.choice([1, 2, 2, 2, 3, 3])
    actions = list[str]()
    while len(actions) < STEPS_PER_PLAN:
        actions += _episode(job, rng)
    return Plan(job, workers, tuple(_step(action, rng) for action in actions))


def _episode(job: Job, rng: random.Random) -> list[str]:
    """Return a few actions, during which the job is healthy, paused, failing, or both paused and failing."""
    actions = [_action(job, rng) for _ in range(rng.randint(3, 5))]
    for begin, end, chance in [("break_job", "repair_job", 0.4), ("pause", "resume", 0.3)]:
        if rng.random() < chance:
            actions.insert(rng.randint(0, 2), begin)
            actions.append(end)
    return actions


def _action(job: Job, rng: random.Random) -> str:
    commands = ["trigger", "cancel"]
    if job.has_ticks:
        commands.append("backfill")
    if rng.random() < 0.3:
        return rng.choice(commands)
    return rng.choice([*EVENTS, "reboot"])  # a reboot has the most variants


def _step(action: str, rng: random.Random) -> Step:
    seed = rng.randrange(1000)
    chance = rng.random()
    is_aimed = action in EVENTS or action == "cancel"
    if is_aimed and chance < 0.15:
        return Step(action, round(rng.uniform(1, RUN_SECONDS), 2), "in a run", seed)
    if chance > 0.9:
        longest_lead = rng.choice([5, 25])
        return Step(action, round(rng.uniform(0.1, longest_lead), 2), "before a run", seed)
    longest_gap = rng.choice([12, 60])
    return Step(action, round(rng.uniform(MIN_GAP_SECONDS, longest_gap), 2), "later", seed)
