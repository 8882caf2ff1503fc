"""The bookkeeping of open blocks does the same work however many there are."""

import asyncio
import contextlib
import itertools
import sys
import uuid

import pytest

from election import Lock, NotElected, Semaphore, open_register
from election.locks import async_blocks, with_blocks

TTL = 600
FILES = {with_blocks.__file__, async_blocks.__file__}


@pytest.fixture
def store():
    with contextlib.closing(open_register(f"memory://{uuid.uuid4()}")) as register:
        yield register


@contextlib.contextmanager
def counting_lines():
    """Yield a list that gets an item for each line of the bookkeeping that this thread runs."""
    lines = []

    def trace(frame, event, _argument):
        if frame.f_code.co_filename not in FILES:
            return None
        lines.append(event)
        return trace

    previous = sys.gettrace()
    sys.settrace(trace)
    try:
        yield lines
    finally:
        sys.settrace(previous)


def test_block_of_a_thread_costs_the_same_among_many(store):
    def cost_among(count):
        with contextlib.ExitStack() as stack:
            for number in range(count):
                stack.enter_context(Lock(f"held-{number}", store=store, ttl=TTL))
            with counting_lines() as lines, Lock("order", store=store, ttl=TTL):
                pass
        return len(lines)

    assert cost_among(100) == cost_among(2)


def test_block_of_a_task_costs_the_same_among_many(store):
    async def cost_among(count):
        async with contextlib.AsyncExitStack() as stack:
            for number in range(count):
                await stack.enter_async_context(Lock(f"held-{number}", store=store, ttl=TTL))
            with counting_lines() as lines:
                async with Lock("order", store=store, ttl=TTL):
                    pass
        return len(lines)

    assert asyncio.run(cost_among(50)) == asyncio.run(cost_among(2))


def test_blocks_that_end_out_of_order_leave_nothing_behind(store):
    locks = [Lock(f"node-{number}", store=store, ttl=TTL) for number in range(50)]
    locks[0].__enter__()
    for held, following in itertools.pairwise(locks):
        following.__enter__()
        held.__exit__(None, None, None)
        assert not with_blocks.blocks_named(held.name)
    assert len(with_blocks._enclosing_terms()) <= 2 * len(with_blocks._open_blocks) + 1
    locks[-1].__exit__(None, None, None)
    assert not with_blocks._enclosing_terms()


def test_thread_that_holds_a_permit_does_not_wait_for_its_lease(store):
    with Semaphore("pool", 1, store=store, ttl=TTL), pytest.raises(NotElected, match="itself"):
        Lock("pool/0", store=store, ttl=TTL, timeout=0).acquire()
