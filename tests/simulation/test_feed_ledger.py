"""A feed processes every item, whatever routine events follow each other. See `feed_ledger`."""

import random
from dataclasses import replace

import pytest

from tests.simulation.feed_ledger.hosts import play
from tests.simulation.feed_ledger.judge import describe, judge
from tests.simulation.feed_ledger.story import SOURCES, Attempt, Event, Plan, Story, plan_for
from tests.simulation.ledger.plans import Step
from tests.simulation.search import Search

QUICK_SEEDS = range(len(SOURCES))
"""One for each source."""
NIGHTLY_SEEDS = range(QUICK_SEEDS.stop, 200)
ONE_HOST = Plan("directory", roles=("both",), durations=(1.0,) * 10, steps=())


def play_and_judge(plan):
    """Return the items that were done, in order."""
    story = play(plan)
    assert not judge(story), describe(story)
    return [attempt.item for attempt in story.ledger if attempt.outcome == "done"]


@pytest.mark.parametrize("seed", [*QUICK_SEEDS, *(pytest.param(n, marks=pytest.mark.nightly) for n in NIGHTLY_SEEDS)])
def test_promises_are_kept(seed):
    assert play_and_judge(plan_for(seed))


def test_directory_survives_two_restarts_during_one_item():
    steps = (Step("restart_all", 6), Step("restart_all", 0.5))
    assert play_and_judge(replace(ONE_HOST, steps=steps)) == [*range(10)]


def test_retry_delivers_the_dead_letters_of_a_restarted_directory_feed():
    plan = replace(ONE_HOST, steps=(Step("restart_all", 7),), bad_items=frozenset({0, 5, 9}))
    assert play_and_judge(plan)[-3:] == [0, 5, 9]


def test_retry_finds_a_first_file_that_failed_after_a_start_that_read_nothing():
    """The store loses its data during the first item, and the feeder that starts over is soon replaced."""

    def play_seed(seed):
        rng = random.Random(seed)
        steps = (
            Step("long_outage", rng.uniform(2, 3), seed=seed),
            Step("rolling_deployment", rng.uniform(10, 11), seed=seed),
            Step("crash", rng.uniform(0.1, 0.5), seed=seed),
        )
        durations = (12.0, 9.0, *[1.0] * 8)
        plan = replace(
            ONE_HOST, durations=durations, steps=steps, attempts=2, bad_items=frozenset({0, 3}), listing_seconds=0.4
        )
        story = play(plan)
        assert not judge(story), describe(story)
        return story

    def is_reached(story):
        attempts = [(attempt.item, attempt.outcome) for attempt in story.ledger]
        return attempts[1:3] == [(0, "unfinished"), (1, "done")]

    Search(play_seed).reach("a crash during the first item's rerun", is_reached, 3)


@pytest.mark.parametrize("outage", ["short_outage", "long_outage"])
def test_only_feeder_outlives_the_stores_data(outage):
    plan = replace(ONE_HOST, source="list", steps=(Step(outage, 6),), bad_items=frozenset({1}))
    assert sorted(play_and_judge(plan)) == [*range(10)]


@pytest.mark.parametrize(
    ("outcomes", "keyword"),
    [
        ([], "skipped"),
        (["failed"], "neither"),
        (["done", "done"], "ran again"),
        (["failed", "failed", "done"], "failures"),
    ],
)
def test_judge_finds_a_broken_promise(outcomes, keyword):
    ledger = [Attempt(0, 1, start, start + 0.5, outcome) for start, outcome in enumerate(outcomes)]
    (fault,) = judge(Story(ONE_HOST, item_count=1, ledger=ledger))
    assert keyword in fault


@pytest.mark.parametrize(
    ("attempts", "kinds", "skipped"),
    [
        (1, ["crash", "long_outage"], [1]),
        (2, ["crash", "long_outage"], [0, 1]),
        (1, ["long_outage", "crash"], [0, 1]),
        (1, ["restart_one", "long_outage"], [0, 1]),
    ],
)
def test_judge_excuses_only_the_next_item_of_a_crash_that_a_loss_of_data_follows(attempts, kinds, skipped):
    events = [Event(kind, start, start + 0.5, kind == "long_outage", {1}, {1}) for start, kind in enumerate(kinds)]
    story = Story(replace(ONE_HOST, attempts=attempts), item_count=2, events=events)
    assert judge(story) == [f"item {item} was skipped" for item in skipped]
