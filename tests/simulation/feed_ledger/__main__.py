"""Play a range of seeds. If any breaks a promise, print the first such story, and exit with status 1."""

import sys

from tests.simulation.feed_ledger.hosts import play
from tests.simulation.feed_ledger.judge import describe, judge
from tests.simulation.feed_ledger.story import plan_for


def main(first_seed: int, count: int) -> None:
    failed = []
    for seed in range(first_seed, first_seed + count):
        story = play(plan_for(seed))
        if faults := judge(story):
            print(f"seed {seed}, {story.plan.source}: {faults[0]}", flush=True)
            failed.append(story)
    print(f"{len(failed)} of {count} seeds broke a promise")
    if failed:
        sys.exit(describe(failed[0]))


if __name__ == "__main__":
    main(int(sys.argv[1]), int(sys.argv[2]))
