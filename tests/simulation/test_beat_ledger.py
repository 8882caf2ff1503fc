"""Celery beat sends each tick once and with its own time, whatever routine events happen. See `beat_ledger`."""

from datetime import timedelta

import pytest

from tests.simulation.beat_ledger.hosts import EVENTS, play
from tests.simulation.beat_ledger.judge import Entry, Event, Story, Task, describe, judge
from tests.simulation.search import Search

QUICK_SEEDS = range(10)
NIGHTLY_SEEDS = range(10, 210)


def play_and_judge(seed):
    story = play(seed)
    assert not judge(story), f"Seed {seed}: {describe(story)}"
    return story


def test_promises_are_kept():
    search = Search(play_and_judge)
    search.reach("stories", lambda _story: 1, len(QUICK_SEEDS))
    for kind in EVENTS:
        search.reach(kind, lambda story, kind=kind: any(event.kind == kind for event in story.events))
    search.reach(
        "a repeated task", lambda story: len({(task.entry, task.tick) for task in story.ledger}) < len(story.ledger)
    )


@pytest.mark.nightly
@pytest.mark.parametrize("seed", NIGHTLY_SEEDS)
def test_promises_are_kept_with_more_seeds(seed):
    play_and_judge(seed)


def seconds(number):
    return timedelta(seconds=number)


def task(sent, tick, may_repeat=False):
    return Task("interval-100", seconds(sent), seconds(tick), may_repeat)


@pytest.mark.parametrize(
    ("tasks", "expected"),
    [
        pytest.param([task(250, 200), task(300, 300)], [], id="late"),
        pytest.param([task(250, 235), task(300, 300)], ["wrong time"], id="late with another time"),
        pytest.param([task(200, 200, True), task(250, 200), task(300, 300)], [], id="repeated"),
        pytest.param([task(200, 200, True), task(250, 235), task(300, 300)], ["wrong time"], id="repeat differs"),
        pytest.param([task(200, 200), task(250, 200), task(300, 300)], ["extra"], id="repeated for no reason"),
        pytest.param([task(199, 200), task(300, 300)], ["early"], id="early"),
        pytest.param([task(300, 300)], ["skips a tick"], id="lost"),
        pytest.param([task(340, 325)], [], id="merged"),
        pytest.param([task(340, 200)], ["missing", "skips a tick"], id="merged with the oldest time"),
        pytest.param([task(250, 200), task(380, 300)], ["missing"], id="too late"),
    ],
)
def test_judge_notices_each_broken_promise(tasks, expected):
    """The ticks at 200 and 300 s fall into an outage."""
    ledger = [task(100, 100), *tasks, task(400, 400)]
    outage = Event("broker_outage", seconds(150), seconds(340))
    story = Story([Entry("interval", 100)], seconds(0), seconds(450), ledger, [outage])
    assert [fault.kind for fault in judge(story)] == expected
