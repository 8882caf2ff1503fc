"""Play a range of seeds, and exit with status 1 if any of them breaks a promise."""

import argparse
import sys

from tests.simulation.beat_ledger.hosts import play
from tests.simulation.beat_ledger.judge import describe, judge


def main(seeds: range) -> None:
    stories = {seed: play(seed) for seed in seeds}
    tasks = sum(len(story.ledger) for story in stories.values())
    events = sum(len(story.events) for story in stories.values())
    print(f"beat ledger: seeds {seeds[0]} to {seeds[-1]}: {tasks:,} tasks, {events:,} events")
    failed = [seed for seed, story in stories.items() if judge(story)]
    if failed:
        print(f"Seed {failed[0]}: {describe(stories[failed[0]])}")
        sys.exit(f"{len(failed)} seeds broke a promise: {failed}")


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("first_seed", type=int)
    parser.add_argument("count", type=int)
    arguments = parser.parse_args()
    main(range(arguments.first_seed, arguments.first_seed + arguments.count))
