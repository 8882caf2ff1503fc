"""Simulation of a quorum whose servers lose data, go down, or are partitioned from one process."""

from tests.simulation.quorum import QUORUM_FAULTS, RESTART_FAULTS, QuorumWorld
from tests.simulation.runner import worlds


def test_quorum_election_is_safe_and_live() -> None:
    search = worlds(20_000, kinds=QUORUM_FAULTS, make=QuorumWorld, seconds=30.0)
    search.reach("elections", lambda world: world.terms, 16)
    search.reach("data losses", lambda world: world.losses_with_record, 9)
    search.reach("overtaken writes", lambda world: world.overtaken, 51)


def test_quorum_data_loss_check_never_elects_a_second_leader() -> None:
    search = worlds(40_000, kinds=RESTART_FAULTS, make=QuorumWorld, seconds=30.0)
    search.reach("data loss checks passed", lambda world: world.remembered, 4)
