"""A short simulation of a memcached that is replaced by an old, empty server."""

from tests.simulation.replacements import REPLACEMENT_FAULTS, ReplacementWorld
from tests.simulation.runner import worlds


def test_at_most_one_leader_when_memcached_is_replaced() -> None:
    search = worlds(10_000, kinds=REPLACEMENT_FAULTS, make=ReplacementWorld, seconds=30.0)
    search.reach("replacements", lambda world: world.replacements, 4)
    search.reach("elections", lambda world: world.terms, 6)
