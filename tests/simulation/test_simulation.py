"""Short simulations of the safety guarantees under injected faults. `make simulate` runs longer ones."""

import os
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from operator import attrgetter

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
from tests.simulation.runner import SECONDS, catch, describe, shrink, violates, worlds
from tests.simulation.search import Search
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
    search = worlds(10_000, seconds=WORLD_SECONDS)
    search.reach("elections", lambda world: world.terms, 16)
    search.reach("takeovers", lambda world: world.takeovers, 2)
    search.reach("version polls", lambda world: world.version_polls, 1_001)
    search.reach("polls of several records", lambda world: world.sweeps, 21)
    search.reach("batched renewals", lambda world: world.batches, 21)


def test_at_most_one_leader_when_records_are_corrupted_and_forgotten() -> None:
    """Records become unreadable, and `politics forget` runs at any moment."""
    search = worlds(10_000, kinds=CORRUPTION_FAULTS, seconds=WORLD_SECONDS)
    search.reach("forgotten records", lambda world: world.forgotten, 3)
    search.reach("elections", lambda world: world.terms, 11)


def test_at_most_one_leader_when_free_records_are_removed() -> None:
    """The store does not report such a removal as data loss."""
    search = worlds(20_000, kinds=REMOVAL_FAULTS, seconds=WORLD_SECONDS)
    search.reach("removed records", lambda world: world.removed, 6)
    search.reach("elections", lambda world: world.terms, 11)


def test_at_most_one_leader_when_the_store_is_restored() -> None:
    """The store rolls back to an earlier state at any moment, and starts a new generation."""
    search = worlds(10_000, kinds=RESTORE_FAULTS, make=BackupWorld, seconds=WORLD_SECONDS)
    search.reach("restores", lambda world: world.restores, 7)
    search.reach("elections", lambda world: world.terms, 11)


def test_at_most_one_leader_when_a_new_file_skips_the_wait() -> None:
    """The SQLite file is deleted at any moment, with and without live writers."""
    search = worlds(10_000, kinds=FILE_FAULTS, make=FileWorld, seconds=WORLD_SECONDS)
    search.reach("elections after a clean start", lambda world: world.skipped_waits, 6)
    search.reach("deletions under live writers", lambda world: world.unclean_starts, 3)


def test_at_most_one_leader_when_a_swap_lands_after_a_memcached_restart() -> None:
    """A proxy keeps connections open and buffers swaps while the server restarts."""
    search = worlds(20_000, kinds=PROXY_FAULTS, make=ProxyWorld, seconds=WORLD_SECONDS)
    search.reach("swaps landed after a restart", lambda world: world.strays, 2)
    search.reach("elections", lambda world: world.terms, 11)


def test_each_tick_runs_once_or_as_a_takeover_and_each_is_accounted_for() -> None:
    """Ticks increase and none is lost, despite clock errors and jumps, operator commands and all other faults."""
    search = worlds(10_000, kinds=TICK_FAULTS, make=TickWorld, seconds=WORLD_SECONDS)
    search.reach("ticks", lambda world: len(world.histories), 16)
    figures = {"terms": 5, "takeovers": 1, "skips": 6, "overruns": 2, "pauses": 2, "triggers": 2}
    for name, least in figures.items():
        search.reach(name, attrgetter(name), least)


@pytest.mark.parametrize(
    ("kinds", "make"), [(LOSSLESS_TICK_FAULTS, ClockJumpWorld), (CORRUPT_TICK_FAULTS, TickWorld)], ids=str
)
def test_ticks_increase_despite_clock_jumps_and_corrupted_records(kinds: tuple[str, ...], make: type[World]) -> None:
    """Clock errors matter only if a record is lost, and `politics forget` causes at most one takeover."""
    search = worlds(10_000, kinds=kinds, make=make, seconds=WORLD_SECONDS)
    search.reach("elections", lambda world: world.terms, 6)


def test_schedule_change_loses_no_common_tick_and_leaves_none_pending() -> None:
    """Leadership alternates between two schedules, one of which has only every second tick."""
    search = worlds(10_000, kinds=LOSSLESS_TICK_FAULTS, make=ScheduleChangeWorld, seconds=WORLD_SECONDS)
    search.reach("elections", lambda world: world.terms, 6)
    search.reach("skipped ticks", lambda world: world.skips, 3)
    search.reach("a world with both schedules", lambda world: len(world.sparse) > 0)


def test_tick_fails_after_five_crashes_but_not_after_handovers() -> None:
    """Every second tick kills its process, and the others are handed over five times."""
    search = worlds(10_000, kinds=HANDOVER_FAULTS, make=CrashWorld, seconds=WORLD_SECONDS)
    search.reach("failed ticks", lambda world: world.failed_ticks)


def test_resume_does_not_catch_up_on_a_pause_that_no_worker_saw() -> None:
    search = worlds(10_000, kinds=MAINTENANCE_FAULTS, make=MaintenanceWorld, seconds=WORLD_SECONDS)
    search.reach("a resume that skips ticks", lambda world: bool(world.resumed_ms and world.skips))


def test_pause_survives_the_loss_of_record_and_leader() -> None:
    """The standbys restore the pause."""
    search = worlds(10_000, kinds=LOST_PAUSE_FAULTS, make=PauseWorld, seconds=WORLD_SECONDS)
    search.reach("a pause that was seen", lambda world: bool(world.seen_pause))


def test_notifications_do_not_affect_safety_and_a_lost_one_costs_nine_polls() -> None:
    """Change notifications are late, lost, duplicated or spurious, in addition to all other faults.

    Without other faults, a dead leader is replaced when its lease expires, and a stopped one within ten polls.
    """
    faulty = worlds(8_000, kinds=HINT_FAULTS, make=HintWorld, seconds=WORLD_SECONDS)
    healthy = worlds(8_000, kinds=HEALTHY_STORE_FAULTS, make=HintWorld, seconds=WORLD_SECONDS)
    faulty.reach("elections", lambda world: world.terms, 16)
    for search in (faulty, healthy):
        search.reach("notifications", lambda world: world.hints, 1_001)
        search.reach("lost notifications", lambda world: world.lost_hints, 251)
    healthy.reach("failovers in the calm worlds", lambda world: world.replaced, 2)


def test_shared_holders_never_overlap_an_exclusive_holder() -> None:
    """Readers join and leave under all faults. The record is also lost just as a new reader is partitioned."""
    search = worlds(10_000, kinds=SHARED_LEASE_FAULTS, make=SharedWorld, seconds=WORLD_SECONDS)
    search.reach("shared holders", lambda world: world.joins, 21)
    search.reach("exclusive holders", lambda world: world.writes, 11)


@pytest.mark.parametrize("kinds", [NETWORK_FAULTS, KILL_FAULTS], ids=["any fault", "crashes only"])
def test_every_bucket_is_done_and_never_has_two_owners(kinds: tuple[str, ...]) -> None:
    """If the only fault is a killed worker, only that worker's buckets are rerun."""
    search = worlds(10_000, kinds=kinds, make=SharingWorld, seconds=WORLD_SECONDS)
    search.reach("iterations", lambda world: world.slots, 6)
    search.reach("interrupted buckets", lambda world: world.reruns, 2)
    assert kinds is NETWORK_FAULTS or not any(world.needless_reruns for world in search)


@pytest.mark.timeout(0)  # its seeds bound it
@pytest.mark.parametrize("breakage", CAUGHT, ids=str)
def test_broken_rule_is_detected(breakage: Breakage) -> None:
    """Each rule is necessary: without it, the verifier finds a violation.

    `make simulate` checks that the same faults cause no violation while the rules are intact.
    """
    assert catch(breakage).is_caught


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
        search = Search(lambda seed: (seed, random_faults(seed, 6.0)))
        seed, faults = search.reach(
            "a violation among many faults", lambda run: len(run[1]) > 6 and violates(*run, make)
        )
        minimal = shrink(seed, faults, make)
        assert len(minimal) < len(faults) / 2
        with pytest.raises(InvariantViolation):
            make(seed, minimal, SECONDS).run()
        assert not any(violates(seed, minimal[:n] + minimal[n + 1 :], make) for n in range(len(minimal)))
