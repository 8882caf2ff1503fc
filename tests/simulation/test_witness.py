"""The witness in the simulation. `test_simulation.py` checks that the broken rules are caught."""

from tests.simulation.evictions import EVICTION_FAULTS, EvictionWorld
from tests.simulation.flushes import FLUSH_FAULTS, FlushWorld
from tests.simulation.runner import worlds
from tests.simulation.witness import WITNESS_FAULTS, WitnessWorld


def test_at_most_one_holder_when_locks_accept_the_witness():
    search = worlds(10_000, kinds=WITNESS_FAULTS, make=WitnessWorld, seconds=30.0)
    search.reach("restores", lambda world: world.restores, 2)
    search.reach("newcomers spared", lambda world: world.newcomers_spared)
    search.reach("open records of another generation", lambda world: world.open_records_freed, 6)


def test_at_most_one_holder_when_memcached_is_flushed():
    search = worlds(10_000, kinds=FLUSH_FAULTS, make=FlushWorld, seconds=30.0)
    search.reach("delayed flushes", lambda world: world.delayed_flushes)
    search.reach("waits skipped", lambda world: world.waits_skipped)


def test_at_most_one_holder_when_redis_evicts_the_cache():
    search = worlds(5_000, kinds=EVICTION_FAULTS, make=EvictionWorld, seconds=30.0)
    search.reach("config sets", lambda world: world.config_sets)
    search.reach("waits skipped", lambda world: world.waits_skipped)
