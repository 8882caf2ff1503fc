"""Simulation of a quorum whose servers lose data, go down, or are partitioned from one process."""

from tests.simulation.quorum import QUORUM_FAULTS, RESTART_FAULTS, QuorumWorld
from tests.simulation.runner import worlds


def test_quorum_election_is_safe_and_live() -> None:
    made = worlds(20_000, kinds=QUORUM_FAULTS, make=QuorumWorld, seconds=30.0)
    done = [world for world in made if isinstance(world, QuorumWorld)]
    assert sum(world.terms for world in done) > 15, "too few elections"
    assert sum(world.losses_with_record for world in done) > 8, "too few data losses"
    assert sum(world.overtaken for world in done) > 50, "too few overtaken writes"


def test_quorum_data_loss_check_never_elects_a_second_leader() -> None:
    made = worlds(40_000, kinds=RESTART_FAULTS, make=QuorumWorld, seconds=30.0)
    done = [world for world in made if isinstance(world, QuorumWorld)]
    assert sum(world.remembered for world in done) > 3, "too few data loss checks passed"
