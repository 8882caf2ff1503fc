"""`term.takeover` reaches `perform`, even if an owner in between releases the shard, and then ends."""

import asyncio

import pytest

from politics import ShardWorker


class Indexer(ShardWorker):
    group = "index"
    shards = 1
    grace = 2

    def __init__(self, flags, hook, job, **options):
        super().__init__(**options)
        self.flags = flags
        self.hook = hook
        self.job = job

    def on_assigned(self, shard, term):
        self.hook(term)

    def perform(self, shard, term):
        self.flags.append(term.takeover)
        self.job(term)


def finish(_term):
    pass


def wait(term):
    term.lost.wait()


def wait_and_raise(term):
    term.lost.wait()
    term.check()


def fail(_term):
    raise ConnectionError("the database is busy")


class Deployment:
    """One worker at a time. The first has died with the shard."""

    def __init__(self, clock):
        self.clock = clock
        self.flags = []
        self.start()
        self.kill()
        self.flags.clear()

    def start(self, hook=finish, job=wait, **options):
        self.owner = Indexer(self.flags, hook, job, **options)
        self.owner.start()
        while not self.owner.owned:
            self.clock.advance(0.1)
        self.clock.advance(0.2)

    def kill(self):
        self.clock.pause(self.owner)

    def replace(self, **behavior):
        self.owner.stop()
        self.start(**behavior)

    def hang(self, _term):
        self.clock.advance(120)  # longer than 30 times `grace`


@pytest.fixture
def deployment(fake_clock):
    return Deployment(fake_clock)


def test_flag_passes_through_owners_that_stop_during_their_hook(deployment):
    deployment.start(hook=wait)
    deployment.replace(hook=wait)
    deployment.replace(hook=deployment.hang)
    deployment.replace()
    assert deployment.flags == [True]


def test_flag_passes_through_an_owner_whose_hook_fails(deployment, fake_clock):
    Indexer(deployment.flags, fail, wait).start()
    fake_clock.advance(12)
    deployment.start()
    assert deployment.flags == [True]


@pytest.mark.parametrize(
    "job", [finish, wait, wait_and_raise, None], ids=["returns early", "returns", "raises", "hangs"]
)
def test_flag_ends_with_the_call_that_gets_it(deployment, job):
    deployment.start(job=job or deployment.hang)
    deployment.replace()
    assert deployment.flags == [True, False]


def test_flag_ends_with_a_call_that_exceeds_its_time_limit(deployment, fake_clock):
    deployment.start(job=wait_and_raise, time_limit=1)
    fake_clock.advance(2)
    deployment.replace()
    assert deployment.flags == [True, False]


def test_death_after_the_record_has_dropped_the_flag_sets_it_again(deployment, fake_clock):
    deployment.start()
    fake_clock.advance(10)
    deployment.kill()
    deployment.start()
    assert deployment.flags == [True, True]


def test_restart_of_a_failed_call_gets_the_flag_on_the_next_owner(deployment):
    deployment.start(job=fail)
    deployment.replace()
    deployment.replace()
    assert deployment.flags == [True, True, False]


def test_flag_ends_once_a_failed_call_has_been_restarted(deployment, fake_clock):
    deployment.start(job=fail)
    deployment.owner.job = wait
    fake_clock.advance(5)
    deployment.replace()
    assert deployment.flags == [True, True, False]


def test_failure_alone_does_not_set_the_flag(deployment):
    deployment.start()
    deployment.replace(job=fail)
    deployment.replace()
    assert deployment.flags == [True, False, False]


class AsyncIndexer(ShardWorker):
    """The first call of its job blocks the event loop, so that the other shard's call has to wait."""

    group = "index"
    shards = 2

    def __init__(self, calls, clock):
        super().__init__()
        self.calls = calls
        self.clock = clock

    def on_assigned(self, shard, term):
        self.clock.advance(shard)

    async def perform(self, shard, term):
        self.calls.append((shard, term.takeover))
        if shard == 0:
            self.clock.advance(5)
        await asyncio.Event().wait()


def test_flag_passes_through_an_async_job_that_is_canceled_before_it_starts(fake_clock):
    calls = []

    def start():
        worker = AsyncIndexer(calls, fake_clock)
        worker.start()
        while len(worker.owned) < 2:
            fake_clock.advance(0.1)
        return worker

    fake_clock.pause(start())
    calls.clear()
    in_between = start()
    fake_clock.advance(2)
    in_between.stop()
    assert calls == [(0, True)]
    start()
    fake_clock.advance(10)
    assert calls == [(0, True), (0, False), (1, True)]
