"""Play a range of seeds, and exit with status 1 if any of them breaks a promise."""

import sys

from tests.simulation.shard_ledger.hosts import play
from tests.simulation.shard_ledger.judge import describe, judge


def main(first_seed: int, count: int) -> None:
    seeds = range(first_seed, first_seed + count)
    failed = {seed: ledger for seed in seeds if judge(ledger := play(seed))}
    print(f"shard ledger: {len(failed)} of the seeds {seeds[0]} to {seeds[-1]} broke a promise")
    if failed:
        sys.exit(f"Seeds: {list(failed)}\nSeed {min(failed)}: {describe(failed[min(failed)])}")


if __name__ == "__main__":
    main(int(sys.argv[1]), int(sys.argv[2]))
