"""A source that works in a plain loop gives the same items to a resumable job, or is refused."""

import asyncio
import sys
from collections import namedtuple
from itertools import groupby

import pytest

from politics import BadPolicy, Group, Scheduler, TokenWorker, resumable
from politics.testing import FakeTerm

ORDERS = ["a1", "a2", "b1", "c1", "c2", "c3"]
GROUPS = [["a1", "a2"], ["b1"], ["c1", "c2", "c3"]]
Customer = namedtuple("Customer", "name orders")


def by_customer():
    return groupby(ORDERS, lambda order: order[0])


@pytest.mark.parametrize(
    ("source", "key", "orders_of"),
    [
        (by_customer, lambda item: item[0], lambda item: item[1]),
        (lambda: (item for item in by_customer()), lambda item: item[0], lambda item: item[1]),
        (lambda: enumerate(by_customer()), lambda item: item[0], lambda item: item[1][1]),
        (lambda: map(Customer._make, by_customer()), lambda item: item.name, lambda item: item.orders),
        (lambda: ({"id": name, "all": rows} for name, rows in by_customer()), lambda x: x["id"], lambda x: x["all"]),
        (lambda: (rows for _, rows in by_customer()), lambda rows: rows[0], lambda rows: rows),
    ],
    ids=["plain", "generator", "enumerate", "named tuple", "dict", "groups alone"],
)
def test_groups_arrive_whole(source, key, orders_of):
    billed = []
    resumable(source, key=key)(lambda item: billed.append(list(orders_of(item))))(FakeTerm())
    assert billed == GROUPS


class Cursor:
    """Fills one row again and again."""

    def __init__(self):
        self.row = {"id": 0}

    def __iter__(self):
        return self

    def __next__(self):
        self.row["id"] += 1
        if self.row["id"] > 3:
            raise StopIteration
        return self.row


class AsyncCursor(Cursor):
    def __aiter__(self):
        return self

    async def __anext__(self):
        try:
            return next(self)
        except StopIteration:
            raise StopAsyncIteration from None


def test_changed_object_is_refused_before_the_first_item():
    done = []

    async def process(row):
        done.append(row)

    with pytest.raises(BadPolicy, match="new object"):
        resumable(Cursor, key=lambda row: row["id"])(done.append)(FakeTerm())
    with pytest.raises(BadPolicy, match="new object"):
        asyncio.run(resumable(AsyncCursor, key=lambda row: row["id"])(process)(FakeTerm()))
    assert done == []


def test_unchanged_object_may_occur_twice():
    row = {"id": 1}
    done = []
    resumable(lambda: [row, row], key=lambda row: row["id"])(done.append)(FakeTerm())
    assert done == [row, row]


async def exit_async(item):
    sys.exit()


@pytest.mark.parametrize("function", [lambda item: sys.exit(0), exit_async], ids=["plain", "async"])
def test_item_that_exits_with_success_fails_the_run(start, fake_clock, function):
    start(resumable(lambda: range(3))(function))
    fake_clock.advance(90)
    (run,) = Group("shop/job").history()
    assert (run.outcome, run.item) == ("failed", "0")
    assert "sys.exit(0)" in run.error


def customers(include_inactive=False):
    return [1]


def test_optional_parameter_does_not_get_self(fake_clock):
    class Biller(TokenWorker):
        @resumable(customers)
        def perform(self, customer): ...

    with pytest.raises(BadPolicy, match=r"lambda self: customers\(\)"):
        Biller(group="job").start()


def test_optional_parameter_may_get_the_key_of_an_entry(fake_clock):
    done = []
    jobs = Scheduler("shop")
    job = resumable(lambda tenant=None: [tenant])(lambda tenant, item: done.append(item))
    jobs.each(lambda: {"ann": "5 0 * * *"}, name="send")(job)
    with jobs:
        fake_clock.advance(400)
    assert done == ["ann"]
