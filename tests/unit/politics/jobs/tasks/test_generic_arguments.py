"""A task takes dataclasses behind `type` aliases and generics, and values in a `frozendict`."""

import contextlib
from dataclasses import dataclass, make_dataclass
from datetime import date
from typing import TYPE_CHECKING

import pytest

from politics.jobs import BadJob, Jobs, JobWorker
from tests.support.waiting import DEADLINE

if TYPE_CHECKING:
    from decimal import Decimal


@dataclass
class Order:
    number: int


@dataclass
class Box[T]:
    content: T


@dataclass
class Parcel(Box[Order]):
    pass


@dataclass
class Crate[T = Order]:
    content: T


type Orders = list[Order]
type Tree = Order | list[Tree]
type Pair[T] = tuple[T, T]
type Priced = Order | Decimal

DAY = date(2020, 1, 1)


@pytest.fixture
def jobs(tmp_path):
    with contextlib.closing(Jobs(f"sqlite:///{tmp_path}/jobs.db")) as made:
        yield made


def received(jobs, task, value):
    receipt = jobs.task(task).later(value)
    with JobWorker(jobs):
        return receipt.result(DEADLINE)


@pytest.mark.parametrize(
    ("annotation", "value"),
    [
        (Orders, [Order(1)]),
        (Tree, [[Order(1)], Order(2)]),
        (Pair[Order], [Order(1), Order(2)]),
        (Box[Orders], Box[Orders]([Order(1)])),
        (Parcel, Parcel(Order(1))),
        (Crate, Crate(Order(1))),
    ],
    ids=["alias", "recursive alias", "generic alias", "generic class", "generic base", "default type"],
)
def test_dataclass_arrives(jobs, annotation, value):
    def show(given: annotation):
        return repr(given)

    assert received(jobs, show, value) == repr(value)


def test_bound_and_constraints_of_a_generic_task_count(jobs):
    def show[A: Order, B: (Box, int)](given: tuple[A, B]):
        return repr(given)

    assert received(jobs, show, [Order(1), Box(2)]) == repr([Order(1), Box(2)])


@pytest.mark.parametrize("annotation", [Orders, Parcel, Crate], ids=["alias", "generic base", "default type"])
def test_class_that_is_named_directly_wins_over_a_namesake(jobs, annotation):
    other_order = make_dataclass("Order", ["number"])

    def is_other_order(earlier: annotation | None, order: other_order):
        return type(order) is other_order

    receipt = jobs.task(is_other_order).later(None, other_order(1))
    with JobWorker(jobs):
        assert receipt.result(DEADLINE) is True


def test_error_names_an_alias_that_cannot_be_resolved(jobs):
    def bill(order: Priced): ...

    with pytest.raises(BadJob, match=r"Priced.*'Decimal'"):
        jobs.task(bill).later(Order(1))


@pytest.mark.parametrize("content", [{"day": DAY}, {"order": Order(1)}, {"$decimal": "1"}])
def test_frozendict_arrives_as_a_dict(jobs, content):
    def show(given: tuple[date, frozendict[str, Order]]):
        return repr(given)

    assert received(jobs, show, (DAY, frozendict(content))) == repr([DAY, content])
