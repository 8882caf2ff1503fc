"""A rare job runs once and on time, whatever routine events fall between its runs. See `ledger`."""

import itertools
import random
from dataclasses import replace

import pytest

from tests.simulation.ledger.excuses import Excuse
from tests.simulation.ledger.hosts import play
from tests.simulation.ledger.judge import judge
from tests.simulation.ledger.plans import EVENTS, JOBS, KINDS, Plan, Step, plan_for
from tests.simulation.ledger.report import describe
from tests.simulation.ledger.story import Job
from tests.simulation.search import Search

QUICK_SEEDS = range(len(JOBS))
LEADER = 141
"""A step with this seed kills the leader. After a crash, its replacement starts within a second."""
CRASH_IN_A_RUN = Step("crash", 2, "in a run", LEADER)


def play_and_judge(job, *steps, workers=2):
    """Return the outcomes of the runs, and the excuses that they need."""
    return outcomes_and_excuses(play(Plan(job, workers, steps)))


def outcomes_and_excuses(story):
    verdict = judge(story)
    assert not verdict.faults, describe(story)
    return [run.outcome for run in story.ledger], set(verdict.excuses)


def shifted(steps, seed):
    """Return the steps, each up to half earlier or later. Seed 0 leaves them as they are."""
    rng = random.Random(seed)
    return [replace(step, seconds=step.seconds * rng.uniform(0.5, 1.5)) for step in steps] if seed else steps


@pytest.mark.parametrize("seed", QUICK_SEEDS, ids=map(str, JOBS))
def test_promises_are_kept(seed):
    story = play(plan_for(seed))
    assert not judge(story).faults, describe(story)
    assert len(story.ledger) > 1


def test_quick_seeds_meet_every_event_with_every_kind_and_state_of_job():
    seen = set()
    for plan in map(plan_for, QUICK_SEEDS):
        state = set()
        for step in plan.steps:
            match step.action:
                case "pause":
                    state.add("paused")
                case "break_job":
                    state.add("failing")
                case "resume":
                    state.remove("paused")
                case "repair_job":
                    state.remove("failing")
            for condition in [plan.job.kind, plan.job.on_failover, plan.job.on_error, *(state or ["healthy"])]:
                seen.add((step.action, condition))
    conditions = [*KINDS, "rerun", "skip", "retry", "backoff", "healthy", "paused", "failing"]
    assert set(itertools.product(EVENTS, conditions)) <= seen


@pytest.mark.parametrize("job", [Job("interval", "skip"), Job("sticky")], ids=str)
def test_finished_run_is_not_repeated_after_a_reboot(job):
    def newcomer_wins(story):
        (reboot,) = story.events
        winners = [process for at, process in story.elections if at > reboot.start]
        return bool(winners) and winners[0] not in reboot.before

    search = Search(lambda seed: play(Plan(job, 2, (Step("reboot", 40, seed=seed),))))
    search.reach("an election that the restarted worker wins", newcomer_wins)
    for outcomes, excuses in map(outcomes_and_excuses, search):
        assert outcomes == ["done", "done"]
        assert Excuse.FORGOTTEN not in excuses


def test_retry_survives_a_reboot():
    steps = [Step("break_job", 1), Step("repair_job", 15), Step("reboot", 1, seed=LEADER)]
    outcomes, _ = play_and_judge(Job("interval", on_error="backoff"), *steps)
    assert outcomes == ["failed", "done", "done"]


def test_run_is_given_up_after_five_crashes():
    outcomes, excuses = play_and_judge(Job("scheduler"), *[CRASH_IN_A_RUN] * 5)
    assert outcomes == ["unfinished"] * 5 + ["done"]
    assert excuses == {Excuse.FIVE_CRASHES}


def test_exceptions_do_not_count_as_crashes():
    steps = [Step("break_job", 1), Step("new_worker", 200), CRASH_IN_A_RUN, Step("repair_job", 1)]
    outcomes, excuses = play_and_judge(Job("sticky", on_error="retry"), *steps)
    assert outcomes.count("failed") > 5
    assert outcomes[-3:] == ["unfinished", "done", "done"]
    assert not excuses


def test_failing_backfill_makes_way_for_the_next_tick():
    steps = [Step("break_job", 1), Step("backfill", 50), Step("repair_job", 150)]
    _, excuses = play_and_judge(Job("schedule", on_error="retry"), *steps)
    assert excuses == {Excuse.BACKFILL_GIVEN_UP}


@pytest.mark.parametrize(
    ("excuse", "job", "steps"),
    [
        (
            Excuse.RESUMED_BEFORE_TAKEOVER,
            Job("schedule"),
            [Step("pause", 2, "in a run"), Step("crash", 2, seed=LEADER), Step("resume", 2)],
        ),
        (
            Excuse.CANCEL_LOST,
            Job("scheduler", on_error="retry"),
            [
                Step("backfill", 8.11, seed=736),
                Step("break_job", 2.97),
                Step("crash", 3.15, "before a run", 836),
                Step("cancel", 9.49),
                Step("long_outage", 2.15, "in a run", 741),
            ],
        ),
        (Excuse.TRIGGER_MERGED, Job("sticky"), [Step("crash", 4, "before a run", LEADER), Step("trigger", 1)]),
        (Excuse.SKIPPED_IN_DOUBT, Job("interval", "skip"), [Step("short_outage", 0.5, "before a run")]),
    ],
    ids=lambda value: value.name if isinstance(value, Excuse) else "",
)
def test_rare_exception_is_still_needed(excuse, job, steps):
    """If this fails, the code may have improved. Then take the exception out of the manual and of the judge."""
    search = Search(lambda seed: play_and_judge(job, *shifted(steps, seed))[1])
    search.reach(excuse.name, lambda excuses: excuse in excuses)
