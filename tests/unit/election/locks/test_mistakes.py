"""A lock that is used like another library's, or protects less than it seems to, says what to write."""

import asyncio
import contextlib
import functools

import pytest

from election import BadPolicy, Lock, exclusive
from election.stores.memory import MemoryRegister


@pytest.fixture
def lock():
    return Lock("stock", store=MemoryRegister())


def wrapped(function, finish=lambda result: result):
    return functools.wraps(function)(lambda *args: finish(function(*args)))


async def transfer():
    return [1]


def rows():
    yield 1


async def pages():
    yield 1


@pytest.mark.parametrize(
    "function",
    [
        wrapped(transfer),
        wrapped(rows),
        wrapped(pages),
        contextlib.contextmanager(rows),
        contextlib.asynccontextmanager(pages),
    ],
)
def test_body_that_would_run_after_the_release_is_refused(lock, function):
    with pytest.raises(BadPolicy, match=f"{function.__name__} .*stock"):
        lock(function)()
    assert not lock.locked()


@pytest.mark.parametrize(
    "function",
    [
        wrapped(transfer, asyncio.run),
        wrapped(rows, list),
        wrapped(rows, lambda found: (row for row in list(found))),
        lambda: (row for row in [1]),
    ],
)
def test_body_that_runs_under_the_lock_is_not_reported(lock, function, own_log):
    assert list(lock(function)()) == [1]
    assert not own_log.records


@pytest.mark.parametrize(
    ("name", "warnings"),
    [("order-{order}", 1), ("{order.id}-{site}", 1), ("{order:05}", 1), ("{shop}:order", 0), ("{total}", 0)],
)
def test_braces_are_reported_if_they_name_a_parameter(name, warnings, own_log):
    @exclusive(name, store=MemoryRegister())
    @wrapped
    def refund(order, *, site="north"):
        total = order * 2
        return total, site

    assert refund(7) == (14, "north")
    assert sum("refund" in line for line in own_log.messages) == warnings


def test_release_is_missing_and_names_resign(lock):
    assert not hasattr(Lock, "release")
    with pytest.raises(AttributeError, match="resign"):
        lock.release()


def test_blocking_argument_names_both_ways_to_try_once(lock):
    with pytest.raises(TypeError, match=r"try_acquire.*timeout=0"):
        lock.acquire(blocking=False)
    with pytest.raises(BadPolicy, match="timeout=0"):
        lock.acquire(False)
    assert not lock.locked()


def test_bare_decorator_asks_for_a_name():
    with pytest.raises(BadPolicy, match=r"@exclusive\('transfer'\)"):
        exclusive(transfer)


def test_function_that_computes_the_name_is_pointed_to_a_with_block():
    with pytest.raises(BadPolicy, match="with Lock"):
        exclusive(rows)
    with pytest.raises(BadPolicy, match="with Lock") as raised:
        exclusive(lambda customer: f"customer-{customer}")
    assert "@exclusive(" not in str(raised.value)
