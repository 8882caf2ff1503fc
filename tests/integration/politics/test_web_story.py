"""A web application that shares its engine with a job loses no write, and its runs never overlap."""

import pytest

from tests.integration.politics.web_story.judge import NO_OVERLAP, WRITES_ARE_STORED
from tests.integration.politics.web_story.lab import FIXED_STORY, Event, play, random_story

pytestmark = pytest.mark.timeout(400)


def test_fixed_story_keeps_every_promise():
    assert play(FIXED_STORY) == []


@pytest.mark.nightly
@pytest.mark.parametrize("seed", [1, 2, 3])
def test_random_story_keeps_every_promise(seed):
    assert play(random_story(seed)) == []


@pytest.mark.nightly
def test_judge_notices_a_thread_that_nothing_waits_for():
    broken = play([Event(["cancel"], "thread")] * 3, mistake="own executor")
    assert {promise for promise, _ in broken} == {NO_OVERLAP}


@pytest.mark.nightly
def test_judge_notices_an_engine_that_two_loops_share():
    assert WRITES_ARE_STORED in dict(play(FIXED_STORY, mistake="second loop"))
