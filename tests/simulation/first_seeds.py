"""`python -m tests.simulation.first_seeds`: record the seed that exposes each breakage, so that its search is quick.

Run it when a change of timing has slowed `make simulate` down. No test's result depends on it.
"""

import json
from concurrent.futures import ProcessPoolExecutor

from tests.simulation import catalog, runner
from tests.simulation.quorum_model import breakages as quorum
from tests.simulation.search import FIRST_SEEDS

SEARCHES = [(runner.catch, breakage) for breakage in catalog.CAUGHT]
SEARCHES += [(quorum.catch, breakage) for breakage in quorum.CAUGHT]


def exposing_seed(number: int) -> tuple[str, int]:
    catch, breakage = SEARCHES[number]
    return str(breakage), catch(breakage).seed


if __name__ == "__main__":
    with ProcessPoolExecutor() as pool:
        seeds = {name: seed for name, seed in pool.map(exposing_seed, range(len(SEARCHES))) if seed}
    FIRST_SEEDS.write_text(json.dumps(seeds, indent=2, sort_keys=True) + "\n")
