"""Our own random numbers. The `random` module's generator is the application's, which may seed it to repeat a run."""

from random import Random

from election.runtime.forks import call_after_fork

own_random = Random()
"""The source of every jitter and random choice. A forked child seeds it again, so that siblings do not act in step."""

call_after_fork(own_random.seed)
