"""A job that is stopped while it waits for a lock, which the test holds."""

import pytest

from politics import Lock, ReadWriteLock, Semaphore, TokenWorker

LOCK_TTL = 600
"""So long that the waiter would not poll by itself in time."""
LOCKS = {
    "lock": lambda: Lock("stock", ttl=LOCK_TTL),
    "semaphore": lambda: Semaphore("stock", 1, ttl=LOCK_TTL),
    "reader": lambda: ReadWriteLock("stock", ttl=LOCK_TTL).read,
}


class Stock:
    """Jobs that take the lock. Only their first run does."""

    def __init__(self, clock, store, kind):
        self.clock = clock
        self.store = store
        self.lock = LOCKS[kind]()
        self.held = LOCKS["lock" if kind == "reader" else kind]().acquire()
        self.log = []

    def start(self, job, **options):
        worker = TokenWorker(group="shop", iteration_length=3600, lease_ttl=10, grace=4, **options)
        worker.start(getattr(self, job))
        self.clock.advance(1)
        assert self.log == ["started"]
        return worker

    def release(self):
        self.held.resign()
        self.clock.advance(LOCK_TTL)

    def rollback(self):
        self.log.append("rolled back")

    def count(self):
        with self.lock:
            self.log.append("counted")

    def plain(self):
        if not self.log:
            self.log.append("started")
            try:
                self.count()
            except OSError:
                self.rollback()
            finally:
                self.log.append("ended")

    def in_loop(self):
        for _ in range(3):
            self.plain()

    def in_clean_up(self):
        if not self.log:
            try:
                self.log.append("started")
            finally:
                self.count()

    async def coroutine(self):
        if not self.log:
            self.log.append("started")
            try:
                async with self.lock:
                    self.log.append("counted")
            finally:
                self.rollback()
                self.log.append("ended")


@pytest.fixture(params=LOCKS)
def stock(request, fake_clock, fake_store):
    return Stock(fake_clock, fake_store, request.param)


STOPPED = ["started", "rolled back", "ended"]


@pytest.mark.parametrize("job", ["plain", "in_loop", "coroutine"])
def test_job_that_loses_its_lease_never_begins_the_block(stock, job):
    stock.store.cut(stock.start(job))
    stock.clock.advance(10)
    assert stock.log == STOPPED
    stock.store.heal()
    stock.release()
    assert stock.log == STOPPED
    assert not stock.lock.locked()


@pytest.mark.parametrize(("job", "seconds"), [("plain", 14), ("in_loop", 16)])
def test_time_limit_ends_the_wait_like_a_loop(stock, job, seconds):
    stock.start(job, time_limit=10)
    stock.clock.advance(seconds - 1.5)
    assert stock.log == ["started"]
    stock.clock.advance(1)
    assert stock.log == STOPPED


def test_deployment_ends_the_wait(stock):
    stock.start("plain").stop()
    assert stock.log == STOPPED


def test_current_item_may_still_get_the_lock_under_the_lease(stock):
    stock.start("in_loop", time_limit=10)
    stock.clock.advance(14)
    stock.release()
    assert stock.log == ["started", "counted", "ended"]


def test_clean_up_may_wait(stock):
    stock.store.cut(stock.start("in_clean_up"))
    stock.clock.advance(20)
    stock.store.heal()
    stock.release()
    assert stock.log == ["started", "counted"]


def test_job_that_was_frozen_beyond_its_lease_never_begins_the_block(stock):
    stock.clock.pause(stock.start("plain"))
    stock.release()
    stock.clock.resume()
    stock.clock.advance(20)
    assert stock.log == STOPPED
