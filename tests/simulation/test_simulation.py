"""The promise, under attack in a simulated world; `make simulate` goes on for longer."""

import os
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

import election.candidate
import politics.worker.agenda
from election.clock import SystemClock
from tests.simulation import breakages
from tests.simulation.attack import SECONDS, breaks, describe, shrink, steps_until_caught, worlds
from tests.simulation.attacks import CAUGHT, NEVER_CAUGHT, SPOILT_TICKS
from tests.simulation.backups import RESTORES, BackupWorld
from tests.simulation.breakages import Breakage
from tests.simulation.crashes import HANDOVERS, WIPES, CrashWorld, PauseWorld
from tests.simulation.hints import CALM, HINTS, HintWorld
from tests.simulation.network import NETWORK
from tests.simulation.proxy import PROXIED, ProxyWorld
from tests.simulation.shared import SHARED, SharedWorld
from tests.simulation.sharing import KILLS, SharingWorld
from tests.simulation.ticks import LEAPS, TICKS, ChangeWorld, LeapWorld, TickWorld
from tests.simulation.world import EDITS, REMOVALS, Broken, Fault, World, random_faults

SAFETY = Path(__file__).parents[2] / "docs" / "safety.md"


SHORT = 30.0
"""Seconds of faults in each world here. `make simulate` has longer ones, and more."""


def test_what_broke_is_said_before_it_is_explained(capsys: pytest.CaptureFixture[str]) -> None:
    """With the seed, so that nobody has to wait for the fewest faults to know that a rule is wrong."""
    assert describe(7, [], Broken("two leaders")).startswith("seed 7: two leaders\n0 of 0 faults")
    assert capsys.readouterr().err.startswith("seed 7: two leaders\n")


def test_there_are_never_two_leaders_and_somebody_leads_again_when_the_faults_stop() -> None:
    """Ten thousand steps of bad luck break nothing."""
    done = list(worlds(10_000, first=4, seconds=SHORT))
    assert sum(world.terms for world in done) > 15, "hardly anybody was elected: this attacks nothing"
    assert sum(world.takeovers for world in done) > 1, "hardly any slot was interrupted: this attacks nothing"
    assert sum(world.looks for world in done) > 1000, "hardly anybody looked at a version alone"
    assert sum(world.batches for world in done) > 20, "hardly any leases were renewed together"


def test_nobody_leads_beside_a_holder_whose_record_was_spoilt_and_forgotten() -> None:
    """Records that nobody can read, and `politics forget` at any moment, break nothing."""
    done = list(worlds(10_000, kinds=EDITS, seconds=SHORT))
    assert sum(world.forgotten for world in done) > 2, "hardly anything was forgotten: this attacks nothing"
    assert sum(world.terms for world in done) > 10, "hardly anybody was elected: this attacks nothing"


def test_nobody_leads_beside_a_holder_whose_record_was_removed() -> None:
    """Who removes records that are free breaks nothing, although the store then says that it has lost nothing."""
    done = list(worlds(10_000, first=1, kinds=REMOVALS, seconds=SHORT))
    assert sum(world.removed for world in done) > 5, "hardly anything was removed: this attacks nothing"
    assert sum(world.terms for world in done) > 10, "hardly anybody was elected: this attacks nothing"


def test_nobody_leads_by_what_the_store_has_brought_back() -> None:
    """A store that comes back with an earlier state, at any moment and in another generation, breaks nothing."""
    done = list(worlds(10_000, kinds=RESTORES, make=BackupWorld, seconds=SHORT))
    assert sum(world.restores for world in done if isinstance(world, BackupWorld)) > 6, "hardly anything was restored"
    assert sum(world.terms for world in done) > 10, "hardly anybody was elected: this attacks nothing"


def test_nobody_leads_by_a_swap_that_lands_in_a_later_life_of_memcached() -> None:
    """A proxy that keeps connections and swaps while the server restarts breaks nothing."""
    done = list(worlds(10_000, first=51, kinds=PROXIED, make=ProxyWorld, seconds=SHORT))
    assert sum(world.strays for world in done if isinstance(world, ProxyWorld)) > 1, "hardly any swap went astray"
    assert sum(world.terms for world in done) > 10, "hardly anybody was elected: this attacks nothing"


def test_each_tick_runs_once_or_as_a_takeover_and_each_is_accounted_for() -> None:
    """Clocks that are wrong and set, and orders, beside all other faults: ticks grow, and none is lost."""
    done = list(worlds(10_000, first=30, kinds=TICKS, make=TickWorld, seconds=SHORT))
    assert sum(len(world.accounts) for world in done if isinstance(world, TickWorld)) > 15, "hardly a tick came due"
    figures = {"terms": 4, "takeovers": 0, "skips": 5, "overruns": 1, "pauses": 1, "triggers": 1}
    for name, least in figures.items():
        assert sum(getattr(world, name) for world in done) > least, f"hardly any {name}: this attacks nothing"


@pytest.mark.parametrize(("kinds", "make"), [(LEAPS, LeapWorld), (SPOILT_TICKS, TickWorld)], ids=str)
def test_ticks_grow_whatever_clocks_show_and_also_if_records_are_spoilt(
    kinds: tuple[str, ...], make: type[World]
) -> None:
    """While no record is lost no clock matters; and a record that is forgotten costs a takeover at most.

    The group of this seed runs nothing twice.
    """
    done = list(worlds(10_000, first=48, kinds=kinds, make=make, seconds=SHORT))
    assert sum(world.terms for world in done) > 5, "hardly anybody was elected: this attacks nothing"


def test_while_schedules_change_no_tick_that_all_have_is_lost_and_none_is_owed() -> None:
    """Half of the processes have every second tick only, and lead in turns with the others."""
    done = list(worlds(10_000, first=4, kinds=LEAPS, make=ChangeWorld, seconds=SHORT))
    assert sum(world.terms for world in done) > 5, "hardly anybody was elected: this attacks nothing"
    assert sum(world.skips for world in done if isinstance(world, ChangeWorld)) > 2, "hardly a tick was missed"
    assert all(len(world.rare) > 0 for world in done if isinstance(world, ChangeWorld)), "all have the same schedule"


def test_tick_fails_after_five_crashes_but_not_after_handovers() -> None:
    """Every second tick kills its process, and the others are handed over five times."""
    done = list(worlds(10_000, kinds=HANDOVERS, make=CrashWorld, seconds=SHORT))
    assert sum(world.given_up for world in done if isinstance(world, CrashWorld)) > 0


def test_pause_survives_the_loss_of_record_and_leader() -> None:
    """The standbys restore it."""
    done = list(worlds(10_000, kinds=WIPES, make=PauseWorld, seconds=SHORT))
    assert any(world.seen_pause for world in done if isinstance(world, PauseWorld))


def test_hints_decide_nothing_and_one_that_is_lost_costs_nine_polls() -> None:
    """Hints that are late, lost, repeated or needless, beside all other faults, break nothing; and in calm, who has
    died is replaced when the lease is free, and who has stopped after ten polls at most, heard of or not."""
    rough = list(worlds(8_000, first=2, kinds=HINTS, make=HintWorld, seconds=SHORT))
    calm = list(worlds(8_000, first=5, kinds=CALM, make=HintWorld, seconds=SHORT))
    done = [world for world in (*rough, *calm) if isinstance(world, HintWorld)]
    assert sum(world.terms for world in rough) > 15, "hardly anybody was elected: this attacks nothing"
    assert sum(world.hints for world in done) > 2_000, "hardly any hints"
    assert sum(world.lost_hints for world in done) > 500, "hardly any hint was lost"
    assert sum(world.replaced for world in done) > 1, "hardly anybody was replaced in calm"


def test_those_who_share_a_lease_are_never_together_with_one_who_holds_it_alone() -> None:
    """Readers come and go beside all other faults; the record is lost just when one has joined who is then cut off."""
    made = worlds(10_000, kinds=SHARED, make=SharedWorld, seconds=SHORT)
    done = [world for world in made if isinstance(world, SharedWorld)]
    assert sum(world.joins for world in done) > 20, "hardly anybody joined: this attacks nothing"
    assert sum(world.writes for world in done) > 10, "hardly anybody held it alone: this attacks nothing"


@pytest.mark.parametrize("kinds", [NETWORK, KILLS], ids=["any fault", "deaths alone"])
def test_every_bucket_is_done_and_never_with_two_workers(kinds: tuple[str, ...]) -> None:
    """With all faults, also of the network; and where workers only die. Then only their buckets are begun again."""
    made = worlds(10_000, first=2, kinds=kinds, make=SharingWorld, seconds=SHORT)
    done = [world for world in made if isinstance(world, SharingWorld)]
    assert sum(world.slots for world in done) > 5, "hardly a slot was shared"
    assert sum(world.again for world in done) > 1, "hardly a bucket was interrupted: this attacks nothing"
    assert kinds is NETWORK or not any(world.needless for world in done)


@pytest.mark.parametrize("breakage", CAUGHT, ids=str)
def test_a_broken_rule_is_seen(breakage: Breakage) -> None:
    """Each rule is needed: without it, the verifier sees the promise broken within the steps that are stated.

    `make simulate` shows that the faults alone, with which some rules are attacked, break nothing.
    """
    assert steps_until_caught(breakage, breakage.within), f"not seen in {breakage.within} steps"


def test_the_documentation_counts_the_broken_rules() -> None:
    """docs/safety.md says how many rules are broken, and how many of these are noticed."""
    assert f"{len(CAUGHT)} of {len(CAUGHT + NEVER_CAUGHT)} broken rules are noticed" in SAFETY.read_text()


def test_a_seed_repeats_its_run() -> None:
    """The same seed gives the same world, to the last step."""
    first, second = (World(5, random_faults(5, 10.0), 10.0).run() for _ in range(2))
    assert (first.steps, first.terms, first.highest_fence) == (second.steps, second.terms, second.highest_fence)


def test_threads_beside_a_world_meet_nothing_of_it() -> None:
    """What an earlier test has left, and is still ending, goes on with real threads, clocks and process ids."""
    pid, world = os.getpid(), TickWorld(0, [], 1.0)
    with ThreadPoolExecutor(1) as beside, world._reigning():
        assert not beside.submit(SystemClock().wait, threading.Event(), 0.0).result()
        assert beside.submit(lambda: type(election.clock.threading.Event())).result() is threading.Event
        assert beside.submit(os.getpid).result() == pid
        assert beside.submit(lambda: election.candidate.fork_detector()()).result() is False
        for module in (election.candidate, politics.worker.agenda):
            assert abs(beside.submit(module.wall_ms).result() - time.time() * 1000) < 1e6


def test_what_breaks_the_promise_is_shrunk_to_what_it_takes() -> None:
    """Of the faults of a failing run, those remain without which it would not fail."""
    breakage = next(b for b in breakages.CAUGHT if b.rule == "10")

    def make(seed: int, faults: list[Fault], _seconds: float) -> World:
        return World(seed, faults, 8.0)

    with breakage():
        seed = next(n for n in range(14, 50) if breaks(n, random_faults(n, 6.0), make))
        faults = random_faults(seed, 6.0)
        few = shrink(seed, faults, make)
        assert len(few) < len(faults) / 2
        with pytest.raises(Broken):
            make(seed, few, SECONDS).run()
        assert not any(breaks(seed, few[:n] + few[n + 1 :], make) for n in range(len(few)))
