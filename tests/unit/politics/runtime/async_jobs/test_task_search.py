"""Ending a run's tasks takes few passes over the loop's tasks, and none if the run has left nothing behind."""

import asyncio

import pytest

from discovery.beacon.loop import BeaconLoop
from politics import Scheduler, ShardWorker


@pytest.fixture
def passes(monkeypatch):
    passes = []
    all_tasks = asyncio.all_tasks

    def counted(loop=None):
        if not isinstance(loop, BeaconLoop):  # an earlier test's beacon may still be closing
            passes.append(True)
        return all_tasks(loop)

    monkeypatch.setattr(asyncio, "all_tasks", counted)
    return passes


async def sleeps():
    await asyncio.sleep(1)


async def gathers():
    await asyncio.gather(sleeps(), sleeps())


async def leaves_a_callback():
    asyncio.get_running_loop().call_soon(int)


@pytest.mark.parametrize("work", [sleeps, gathers, leaves_a_callback])
def test_run_that_leaves_no_task_behind_searches_nothing(fake_clock, passes, work):
    runs = []
    jobs = Scheduler("shop")

    @jobs.every(10)
    async def job():
        await work()
        runs.append(True)

    jobs.start()
    fake_clock.advance(35)
    assert len(runs) >= 3
    assert not passes


def test_shards_that_stop_together_share_their_passes(fake_clock, passes):
    cleaned_up = []

    async def follow():
        try:
            await asyncio.Event().wait()
        finally:
            await asyncio.sleep(1)
            cleaned_up.append(True)

    class Shards(ShardWorker):
        async def perform(self, shard):
            await asyncio.gather(follow(), asyncio.sleep(3600))

    with Shards(group="mail", shards=40):
        fake_clock.advance(60)
    assert len(cleaned_up) == 40
    assert 0 < len(passes) < 10
