"""The long version, for `make simulate`: play one plan for every `STEPS_PER_SEED` steps, on all cores."""

import collections
import sys
from concurrent.futures import ProcessPoolExecutor

from tests.simulation.ledger.excuses import Excuse
from tests.simulation.ledger.hosts import play
from tests.simulation.ledger.judge import judge
from tests.simulation.ledger.plans import JOBS, plan_for
from tests.simulation.ledger.report import describe, shorten

STEPS_PER_SEED = 2000
"""A plan takes about a second."""
QUICK_SEEDS = len(JOBS)
"""`test_ledger.py` has played the seeds below this."""


def main(steps: int, first_seed: int) -> None:
    """Print a summary. If a promise was broken, print the first such story, shortened, and exit with status 1."""
    first_seed = first_seed or QUICK_SEEDS
    seeds = range(first_seed, first_seed + max(1, steps // STEPS_PER_SEED))
    with ProcessPoolExecutor() as pool:
        stories = list(pool.map(play, map(plan_for, seeds)))
    verdicts = [judge(story) for story in stories]

    runs = sum(len(story.ledger) for story in stories)
    events = sum(len(story.events) for story in stories)
    commands = sum(len(story.commands) for story in stories)
    print(f"ledger: seeds {seeds[0]} to {seeds[-1]}: {runs:,} runs, {events:,} events, {commands:,} commands")
    used = collections.Counter(excuse for verdict in verdicts for excuse in verdict.excuses)
    for excuse in Excuse:
        print(f"{used[excuse]:6,} excused: {excuse.summary} ({excuse.section})")

    failed = [seed for seed, verdict in zip(seeds, verdicts, strict=True) if verdict.faults]
    if failed:
        story = play(shorten(plan_for(failed[0])))
        sys.exit(f"\n{len(failed)} seeds broke a promise: {failed}\nSeed {failed[0]}, shortened: {describe(story)}")


if __name__ == "__main__":
    main(int(sys.argv[1]), int(sys.argv[2]))
