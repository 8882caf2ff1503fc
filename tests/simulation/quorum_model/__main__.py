"""Check the quorum protocol, then break each of its rules.

python -m tests.simulation.quorum_model [STATES] [STEPS] [SEED]
"""

import functools
import sys
import time

from tests.simulation.quorum_model import breakages
from tests.simulation.quorum_model.breakages import catch, try_seed
from tests.simulation.quorum_model.explore import explore, run_large
from tests.simulation.quorum_model.small import LONG, SHORT
from tests.simulation.quorum_model.world import InvariantViolation
from tests.simulation.search import NotReached, caught_within

states, steps, seed = (int(number) for number in (*sys.argv[1:], "1000000", "1000000", "0")[:3])

try:
    for small in SHORT + LONG:
        begun = time.monotonic()
        count, exhaustive = explore(small, states)
        whole = "all" if exhaustive else "the first"
        print(f"{small.name}: {whole} {count:,} states in {time.monotonic() - begun:.0f} s: ok", flush=True)
    begun = time.monotonic()
    totals = run_large(steps, seed)
    print(f"at random: {steps:,} steps from seed {seed} in {time.monotonic() - begun:.0f} s: ok")
    print(", ".join(f"{name} {count:,}" for name, count in sorted(totals.items())))
except InvariantViolation as exc:
    sys.exit(str(exc))
failed = False
for breakage in breakages.CAUGHT:
    try:
        trial = catch(breakage)
    except NotReached as exc:
        failed = True
        print(f"NOT CAUGHT: {exc}", flush=True)
    else:
        print(f"{breakage}: caught by seed {trial.seed} after {trial.steps:,} steps", flush=True)
rest = steps // 10  # these are slow, and not expected to be caught
for breakage in breakages.SCRIPTED + breakages.NEVER_CAUGHT:
    if trial := caught_within(rest, functools.partial(try_seed, breakage)):
        print(f"{breakage}: caught by seed {trial.seed}", flush=True)
    else:
        print(f"{breakage}: not caught, as expected, in {rest:,} steps", flush=True)
sys.exit(failed)
