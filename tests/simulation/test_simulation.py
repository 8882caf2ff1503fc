"""Short simulations of the safety guarantees under injected faults. `make simulate` runs longer ones."""

import os
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

import election.candidate
import election.poller
import politics.worker.agenda
from election.clock import SystemClock
from tests.simulation import breakages
from tests.simulation.backups import RESTORE_FAULTS, BackupWorld
from tests.simulation.breakages import Breakage
from tests.simulation.catalog import CAUGHT, CORRUPT_TICK_FAULTS
from tests.simulation.clean_start import FILE_FAULTS, FileWorld
from tests.simulation.crashes import (
    HANDOVER_FAULTS,
    LOST_PAUSE_FAULTS,
    MAINTENANCE_FAULTS,
    CrashWorld,
    MaintenanceWorld,
    PauseWorld,
)
from tests.simulation.hints import HEALTHY_STORE_FAULTS, HINT_FAULTS, HintWorld
from tests.simulation.network import NETWORK_FAULTS
from tests.simulation.proxy import PROXY_FAULTS, ProxyWorld
from tests.simulation.runner import SECONDS, describe, shrink, steps_until_caught, violates, worlds
from tests.simulation.shared import SHARED_LEASE_FAULTS, SharedWorld
from tests.simulation.sharing import KILL_FAULTS, SharingWorld
from tests.simulation.ticks import LOSSLESS_TICK_FAULTS, TICK_FAULTS, ClockJumpWorld, ScheduleChangeWorld, TickWorld
from tests.simulation.world import CORRUPTION_FAULTS, REMOVAL_FAULTS, Fault, InvariantViolation, World, random_faults

WORLD_SECONDS = 30.0
"""Simulated time per world."""


def test_violation_is_printed_before_shrinking(capsys: pytest.CaptureFixture[str]) -> None:
    """Shrinking is slow, so the seed and the violation are printed first."""
    assert describe(7, [], InvariantViolation("two leaders")).startswith("seed 7: two leaders\n0 of 0 faults")
    assert capsys.readouterr().err.startswith("seed 7: two leaders\n")


def test_at_most_one_leader_and_recovery_after_faults() -> None:
    """Ten thousand steps with random faults violate no invariant."""
    done = list(worlds(10_000, first=4, seconds=WORLD_SECONDS))
    assert sum(world.terms for world in done) > 15, "too few elections"
    assert sum(world.takeovers for world in done) > 1, "too few takeovers"
    assert sum(world.version_polls for world in done) > 1000, "too few version polls"
    assert sum(world.batches for world in done) > 20, "too few batched renewals"


def test_at_most_one_leader_when_records_are_corrupted_and_forgotten() -> None:
    """Records become unreadable, and `politics forget` runs at any moment."""
    done = list(worlds(10_000, kinds=CORRUPTION_FAULTS, seconds=WORLD_SECONDS))
    assert sum(world.forgotten for world in done) > 2, "too few forgotten records"
    assert sum(world.terms for world in done) > 10, "too few elections"


def test_at_most_one_leader_when_free_records_are_removed() -> None:
    """The store does not report such a removal as data loss."""
    done = list(worlds(20_000, first=1, kinds=REMOVAL_FAULTS, seconds=WORLD_SECONDS))
    assert sum(world.removed for world in done) > 5, "too few removed records"
    assert sum(world.terms for world in done) > 10, "too few elections"


def test_at_most_one_leader_when_the_store_is_restored() -> None:
    """The store rolls back to an earlier state at any moment, and starts a new generation."""
    done = list(worlds(10_000, kinds=RESTORE_FAULTS, make=BackupWorld, seconds=WORLD_SECONDS))
    assert sum(world.restores for world in done if isinstance(world, BackupWorld)) > 6, "too few restores"
    assert sum(world.terms for world in done) > 10, "too few elections"


def test_at_most_one_leader_when_a_new_file_skips_the_wait() -> None:
    """The SQLite file is deleted at any moment, with and without live writers."""
    done = list(worlds(10_000, kinds=FILE_FAULTS, make=FileWorld, seconds=WORLD_SECONDS))
    assert sum(world.skipped_waits for world in done) > 5, "too few elections after a clean start"
    assert sum(world.unclean_starts for world in done) > 2, "too few deletions under live writers"


def test_at_most_one_leader_when_a_swap_lands_after_a_memcached_restart() -> None:
    """A proxy keeps connections open and buffers swaps while the server restarts."""
    done = list(worlds(20_000, first=9, kinds=PROXY_FAULTS, make=ProxyWorld, seconds=WORLD_SECONDS))
    assert sum(world.strays for world in done if isinstance(world, ProxyWorld)) > 1, (
        "too few swaps landed after a restart"
    )
    assert sum(world.terms for world in done) > 10, "too few elections"


def test_each_tick_runs_once_or_as_a_takeover_and_each_is_accounted_for() -> None:
    """Ticks increase and none is lost, despite clock errors and jumps, operator commands and all other faults."""
    done = list(worlds(10_000, first=31, kinds=TICK_FAULTS, make=TickWorld, seconds=WORLD_SECONDS))
    assert sum(len(world.histories) for world in done if isinstance(world, TickWorld)) > 15, "too few ticks"
    figures = {"terms": 4, "takeovers": 0, "skips": 5, "overruns": 1, "pauses": 1, "triggers": 1}
    for name, least in figures.items():
        assert sum(getattr(world, name) for world in done) > least, f"too few {name}"


@pytest.mark.parametrize(
    ("kinds", "make"), [(LOSSLESS_TICK_FAULTS, ClockJumpWorld), (CORRUPT_TICK_FAULTS, TickWorld)], ids=str
)
def test_ticks_increase_despite_clock_jumps_and_corrupted_records(kinds: tuple[str, ...], make: type[World]) -> None:
    """Clock errors matter only if a record is lost, and `politics forget` causes at most one takeover.

    With this seed, the group runs no tick twice.
    """
    done = list(worlds(10_000, first=48, kinds=kinds, make=make, seconds=WORLD_SECONDS))
    assert sum(world.terms for world in done) > 5, "too few elections"


def test_schedule_change_loses_no_common_tick_and_leaves_none_pending() -> None:
    """Leadership alternates between two schedules, one of which has only every second tick."""
    done = list(worlds(10_000, first=4, kinds=LOSSLESS_TICK_FAULTS, make=ScheduleChangeWorld, seconds=WORLD_SECONDS))
    assert sum(world.terms for world in done) > 5, "too few elections"
    assert sum(world.skips for world in done if isinstance(world, ScheduleChangeWorld)) > 2, "too few skipped ticks"
    assert all(len(world.sparse) > 0 for world in done if isinstance(world, ScheduleChangeWorld)), (
        "all have the same schedule"
    )


def test_tick_fails_after_five_crashes_but_not_after_handovers() -> None:
    """Every second tick kills its process, and the others are handed over five times."""
    done = list(worlds(10_000, kinds=HANDOVER_FAULTS, make=CrashWorld, seconds=WORLD_SECONDS))
    assert sum(world.failed_ticks for world in done if isinstance(world, CrashWorld)) > 0


def test_resume_does_not_catch_up_on_a_pause_that_no_worker_saw() -> None:
    done = list(worlds(10_000, kinds=MAINTENANCE_FAULTS, make=MaintenanceWorld, seconds=WORLD_SECONDS))
    assert any(world.resumed_ms and world.skips for world in done if isinstance(world, MaintenanceWorld))


def test_pause_survives_the_loss_of_record_and_leader() -> None:
    """The standbys restore the pause."""
    done = list(worlds(10_000, kinds=LOST_PAUSE_FAULTS, make=PauseWorld, seconds=WORLD_SECONDS))
    assert any(world.seen_pause for world in done if isinstance(world, PauseWorld))


def test_notifications_do_not_affect_safety_and_a_lost_one_costs_nine_polls() -> None:
    """Change notifications are late, lost, duplicated or spurious, in addition to all other faults.

    Without other faults, a dead leader is replaced when its lease expires, and a stopped one within ten polls.
    """
    faulty = list(worlds(8_000, first=2, kinds=HINT_FAULTS, make=HintWorld, seconds=WORLD_SECONDS))
    healthy = list(worlds(8_000, first=5, kinds=HEALTHY_STORE_FAULTS, make=HintWorld, seconds=WORLD_SECONDS))
    done = [world for world in (*faulty, *healthy) if isinstance(world, HintWorld)]
    assert sum(world.terms for world in faulty) > 15, "too few elections"
    assert sum(world.hints for world in done) > 2_000, "too few notifications"
    assert sum(world.lost_hints for world in done) > 500, "too few lost notifications"
    assert sum(world.replaced for world in done) > 1, "too few failovers in the calm worlds"


def test_shared_holders_never_overlap_an_exclusive_holder() -> None:
    """Readers join and leave under all faults. The record is also lost just as a new reader is partitioned."""
    made = worlds(10_000, kinds=SHARED_LEASE_FAULTS, make=SharedWorld, seconds=WORLD_SECONDS)
    done = [world for world in made if isinstance(world, SharedWorld)]
    assert sum(world.joins for world in done) > 20, "too few shared holders"
    assert sum(world.writes for world in done) > 10, "too few exclusive holders"


@pytest.mark.parametrize("kinds", [NETWORK_FAULTS, KILL_FAULTS], ids=["any fault", "crashes only"])
def test_every_bucket_is_done_and_never_has_two_owners(kinds: tuple[str, ...]) -> None:
    """If the only fault is a killed worker, only that worker's buckets are rerun."""
    made = worlds(10_000, first=2, kinds=kinds, make=SharingWorld, seconds=WORLD_SECONDS)
    done = [world for world in made if isinstance(world, SharingWorld)]
    assert sum(world.slots for world in done) > 5, "too few iterations"
    assert sum(world.reruns for world in done) > 1, "too few interrupted buckets"
    assert kinds is NETWORK_FAULTS or not any(world.needless_reruns for world in done)


@pytest.mark.parametrize("breakage", CAUGHT, ids=str)
def test_broken_rule_is_detected(breakage: Breakage) -> None:
    """Each rule is necessary: without it, the verifier finds a violation within the given number of steps.

    `make simulate` checks that the same faults cause no violation while the rules are intact.
    """
    assert steps_until_caught(breakage, breakage.within), f"not detected in {breakage.within} steps"


def test_a_seed_repeats_its_run() -> None:
    """The same seed reproduces every step."""
    first, second = (World(5, random_faults(5, 10.0), 10.0).run() for _ in range(2))
    assert (first.steps, first.terms, first.highest_fence) == (second.steps, second.terms, second.highest_fence)


def test_simulation_does_not_affect_other_threads() -> None:
    """Threads left over from an earlier test keep real events, clocks and process IDs."""
    pid, world = os.getpid(), TickWorld(0, [], 1.0)
    with ThreadPoolExecutor(1) as pool, world._patched():
        assert not pool.submit(SystemClock().wait, threading.Event(), 0.0).result()
        assert pool.submit(lambda: type(election.clock.threading.Event())).result() is threading.Event
        assert pool.submit(os.getpid).result() == pid
        assert pool.submit(lambda: election.poller.fork_detector()()).result() is False
        for module in (election.candidate, politics.worker.agenda):
            assert abs(pool.submit(module.wall_ms).result() - time.time() * 1000) < 1e6


def test_failing_run_is_shrunk_to_a_minimal_set_of_faults() -> None:
    """Removing any remaining fault makes the run pass."""
    breakage = next(b for b in breakages.CAUGHT if b.rule == "10")

    def make(seed: int, faults: list[Fault], _seconds: float) -> World:
        return World(seed, faults, 8.0)

    with breakage():
        seed = next(n for n in range(8, 50) if violates(n, random_faults(n, 6.0), make))
        faults = random_faults(seed, 6.0)
        minimal = shrink(seed, faults, make)
        assert len(minimal) < len(faults) / 2
        with pytest.raises(InvariantViolation):
            make(seed, minimal, SECONDS).run()
        assert not any(violates(seed, minimal[:n] + minimal[n + 1 :], make) for n in range(len(minimal)))
