"""The witness in the simulation. `test_simulation.py` checks that the broken rules are caught."""

from tests.simulation.evictions import EVICTION_FAULTS, EvictionWorld
from tests.simulation.flushes import FLUSH_FAULTS, FlushWorld
from tests.simulation.runner import worlds
from tests.simulation.witness import WITNESS_FAULTS, WitnessWorld


def test_at_most_one_holder_when_locks_accept_the_witness():
    done = list(worlds(10_000, first=1, kinds=WITNESS_FAULTS, make=WitnessWorld, seconds=30.0))
    assert sum(world.restores for world in done) > 1, "too few restores"
    assert sum(world.newcomers_spared for world in done) > 0, "no process relied on another's witness"
    assert sum(world.open_records_freed for world in done) > 5, "too few open records of another generation"


def test_at_most_one_holder_when_memcached_is_flushed():
    done = list(worlds(10_000, kinds=FLUSH_FAULTS, make=FlushWorld, seconds=30.0))
    assert sum(world.delayed_flushes for world in done) > 0, "no delayed flush took effect"
    assert sum(world.waits_skipped for world in done) > 0, "no lock relied on the fingerprint"


def test_at_most_one_holder_when_redis_evicts_the_cache():
    done = list(worlds(5_000, kinds=EVICTION_FAULTS, make=EvictionWorld, seconds=30.0))
    assert sum(world.config_sets for world in done) > 0, "the policy never changed"
    assert sum(world.waits_skipped for world in done) > 0, "no lock relied on the fingerprint"
