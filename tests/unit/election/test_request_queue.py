"""Who leaves the queue at a store's connection, and who stays. `tests/contract/test_timeouts.py` covers each store."""

import asyncio
import contextlib
import contextvars
import functools
import math
import threading
from concurrent.futures import ThreadPoolExecutor, wait

import pytest

from election import Lock, ReadWriteLock, Semaphore, StoreUnavailable, open_register, request_queue
from election.locks.candidates import writer_lease_name
from election.request_queue import PLACES_AT_FRONT, RequestQueue, call_with_deadline, make_thread_urgent
from tests.support.busy_connection import crowd_at
from tests.support.waiting import DEADLINE, until

PASSED = 0.0
"""A deadline in the past."""


@pytest.fixture
def pool(monkeypatch):
    monkeypatch.setattr(request_queue, "CHECK_INTERVAL_SECONDS", 0.001)
    monkeypatch.setattr(request_queue, "MIN_QUEUE_SECONDS", 0.0)
    with ThreadPoolExecutor(2) as pool:
        yield pool


@pytest.fixture
def store(tmp_path):
    with contextlib.closing(open_register(f"sqlite:///{tmp_path}/store.db")) as register:
        yield register


def request(queue):
    with queue, queue.outcomes:
        return "sent"


def leaves_after_a_failure(queue, waiter):
    queue.outcomes.record_failure("no response")
    return bool(wait([waiter], timeout=0.02).done)


def stays_through_failures(queue, waiter, failures=5):
    return not any(leaves_after_a_failure(queue, waiter) for _ in range(failures))


def test_overdue_caller_leaves_without_waiting_for_its_turn(pool):
    queue = RequestQueue()
    with queue:
        waiter = pool.submit(call_with_deadline, PASSED, request, queue)
        until(lambda: leaves_after_a_failure(queue, waiter))
        assert queue.lock.locked()
    with pytest.raises(StoreUnavailable, match="no response"):
        waiter.result()
    assert call_with_deadline(PASSED, request, queue) == "sent"


@pytest.mark.parametrize("deadline", [math.inf, 1e9, 1e300])
def test_caller_stays_until_its_deadline(pool, deadline):
    queue = RequestQueue()
    with queue:
        waiter = pool.submit(call_with_deadline, deadline, request, queue)
        assert stays_through_failures(queue, waiter)
    assert waiter.result(DEADLINE) == "sent"


def test_single_failures_are_no_outage(pool):
    queue = RequestQueue()
    with queue:
        waiter = pool.submit(call_with_deadline, PASSED, request, queue)
        for _ in range(3):
            queue.outcomes.record_success()
            assert not leaves_after_a_failure(queue, waiter)
    assert waiter.result(DEADLINE) == "sent"


def test_refusals_are_no_outage(pool):
    queue = RequestQueue()
    with queue:
        waiter = pool.submit(call_with_deadline, PASSED, request, queue)
        for _ in range(5):
            with contextlib.suppress(StoreUnavailable), queue.outcomes:
                raise StoreUnavailable("permission denied", permanent=True)
            assert not wait([waiter], timeout=0.02).done
    assert waiter.result(DEADLINE) == "sent"


def test_earlier_outage_does_not_count(pool):
    queue = RequestQueue()
    with queue:
        for _ in range(3):
            queue.outcomes.record_failure("no response")
        waiter = pool.submit(call_with_deadline, PASSED, request, queue)
        assert not wait([waiter], timeout=0.05).done
    assert waiter.result(DEADLINE) == "sent"


def test_thread_that_inherits_the_context_has_no_deadline(pool):
    queue = RequestQueue()
    context = call_with_deadline(PASSED, contextvars.copy_context)
    with queue:
        waiter = pool.submit(context.run, request, queue)
        assert stays_through_failures(queue, waiter)
    assert waiter.result(DEADLINE) == "sent"


def test_callers_that_give_up_leave_their_places_at_the_front(pool):
    queue = RequestQueue()
    with queue:
        for _ in range(PLACES_AT_FRONT):
            overdue = pool.submit(call_with_deadline, PASSED, request, queue)
            until(functools.partial(leaves_after_a_failure, queue, overdue))
        patient = pool.submit(request, queue)
        assert stays_through_failures(queue, patient)
    assert patient.result(DEADLINE) == "sent"


def test_only_an_urgent_thread_passes_a_crowd(pool):
    def urgent_request():
        make_thread_urgent()
        heir = pool.submit(contextvars.copy_context().run, request, queue)
        return request(queue), heir

    queue = RequestQueue()
    with crowd_at(queue):
        result, heir = pool.submit(urgent_request).result(DEADLINE)
        assert result == "sent"
        assert not wait([heir], timeout=0.05).done
    assert heir.result(DEADLINE) == "sent"


def test_main_thread_takes_no_place_that_its_signal_handler_could_block(pool):
    queue = RequestQueue()
    with crowd_at(queue):
        assert request(queue) == "sent"


def test_release_during_an_overdue_acquisition_is_sent(pool, store):
    lock = Lock("report", store=store, ttl=600)
    term = lock.acquire()
    queue = store._holder.get().queue
    with queue:
        release = pool.submit(call_with_deadline, PASSED, term.resign)
        assert stays_through_failures(queue, release)
    assert release.result(DEADLINE)
    assert not lock.locked()


@pytest.mark.slow
@pytest.mark.real_time(reason="the store must stall before the writer's timeout has passed")
def test_waiting_writer_gives_up_first_and_releases_its_turn_later(pool, store):
    lock = ReadWriteLock("report", store=store, ttl=600)
    turn = Lock(writer_lease_name("report"), store=store, ttl=600)
    queue = store._holder.get().queue
    with lock.read:
        writer = pool.submit(lock.write.acquire, 3)
        until(turn.locked)
        with queue:
            until(lambda: leaves_after_a_failure(queue, writer))
        assert isinstance(writer.exception(), StoreUnavailable)
        until(lambda: not turn.locked())


async def enter(lock):
    async with lock as term:
        return term.valid


@pytest.mark.parametrize("timeout", [None, 600])
@pytest.mark.parametrize("permits", [1, 3])
def test_canceled_task_leaves_a_failing_queue(pool, store, permits, timeout):
    async def enter_until_canceled():
        async with asyncio.timeout(0):
            await enter(Semaphore("report", permits, store=store, ttl=600, timeout=timeout))

    queue = store._holder.get().queue
    with queue:
        waiter = pool.submit(asyncio.run, enter_until_canceled())
        until(lambda: leaves_after_a_failure(queue, waiter))
    assert type(waiter.exception()) is TimeoutError
    assert not list(store.names())


def test_canceled_writer_gives_up_first_and_releases_its_turn_later(pool, store):
    lock = ReadWriteLock("report", store=store, ttl=600)
    turn = Lock(writer_lease_name("report"), store=store, ttl=600)
    queue = store._holder.get().queue

    async def cancel_writer():
        writer = asyncio.create_task(enter(lock.write))
        await asyncio.to_thread(until, turn.locked)
        with queue:
            writer.cancel()
            while not writer.done():
                queue.outcomes.record_failure("no response")
                await asyncio.wait([writer], timeout=0.02)
        assert writer.cancelled()

    with lock.read:
        asyncio.run(asyncio.wait_for(cancel_writer(), DEADLINE))
        until(lambda: not turn.locked())


def test_canceled_task_withdraws_its_unanswered_takeover_once_the_store_responds(pool, store, monkeypatch):
    lock = Lock("report", store=store, ttl=600)
    queue = store._holder.get().queue
    swap = store.swap
    silence = contextlib.ExitStack()
    has_landed = threading.Event()

    def lose_response(*args):
        monkeypatch.setattr(store, "swap", swap)
        swap(*args)
        silence.enter_context(queue)
        has_landed.set()
        raise StoreUnavailable("no response")

    async def cancel_taker():
        taker = asyncio.create_task(enter(lock))
        await asyncio.to_thread(has_landed.wait, DEADLINE)
        with silence:
            taker.cancel()
            while not taker.done():
                queue.outcomes.record_failure("no response")
                await asyncio.wait([taker], timeout=0.02)
        assert taker.cancelled()

    lock.acquire().resign()
    monkeypatch.setattr(store, "swap", lose_response)
    asyncio.run(asyncio.wait_for(cancel_taker(), DEADLINE))
    until(lambda: not lock.locked())


@pytest.mark.parametrize("timeout", [None, 600])
def test_task_that_left_the_queue_tries_again(pool, store, timeout, own_log):
    def has_left():
        assert stays_through_failures(queue, waiter, failures=1)
        return any("no response" in record.getMessage() for record in own_log.records)

    queue = store._holder.get().queue
    with queue:
        waiter = pool.submit(asyncio.run, enter(Lock("report", store=store, ttl=600, timeout=timeout)))
        until(has_left)
    assert waiter.result(DEADLINE)


def test_all_threads_get_their_free_locks_on_a_slow_store(pool, store):
    def take(number):
        with Lock(f"order-{number}", store=store, ttl=600, timeout=0) as term:
            return term.valid

    with ThreadPoolExecutor(40) as threads:
        with store._holder.get().queue:
            waiters = [threads.submit(take, number) for number in range(40)]
            assert not wait(waiters, timeout=0.1).done
        assert all(waiter.result(DEADLINE) for waiter in waiters)
