"""Our own random numbers. The `random` module's generator is the application's, which may seed it to repeat a run."""

import random
import sys

from election.runtime.forks import call_after_fork

own_random = random.Random()
"""The source of every jitter and random choice. A forked child seeds it again, so that siblings do not act in step."""

call_after_fork(own_random.seed)


def lend_own_random(package: str) -> None:
    """Make the imported modules of a library that we run in the background draw from `own_random`."""
    for name, module in sys.modules.copy().items():
        if name.startswith(f"{package}.") and vars(module).get("random") is random:
            vars(module)["random"] = own_random
