"""Resumable jobs in typical use, and the mistakes that both checkers must find. Type-checked, never run."""

from collections.abc import AsyncIterator
from dataclasses import dataclass
from typing import assert_type

from politics import Group, Scheduler, Term, TokenWorker, resumable
from politics.testing import FakeTerm

jobs = Scheduler("shop")


@dataclass
class Order:
    id: int


def customer_ids() -> list[int]:
    return []


def orders(term: Term) -> list[Order]:
    return []


async def fetch_orders() -> list[Order]:
    return []


def stream_orders(shop: str) -> AsyncIterator[Order]:
    raise NotImplementedError


def shops() -> dict[str, float]:
    return {"acme": 300}


@jobs.cron("0 3 * * *")
@resumable(customer_ids)
def bill(customer_id: int) -> None:
    pass


@jobs.every(60)
@resumable(orders, key=lambda order: order.id)
def ship(order: Order, term: Term) -> None:
    pass


@jobs.manual
@resumable(fetch_orders, key=lambda order: order.id)
async def refund(order: Order) -> None:
    pass


@jobs.each(shops)
@resumable(stream_orders, key=lambda order: order.id)
async def export(shop: str, order: Order, term: Term) -> None:
    pass


class Biller(TokenWorker):
    def customers(self) -> list[int]:
        return []

    @resumable(customers)
    def perform(self, customer_id: int, term: Term) -> None:
        pass


async def use() -> None:
    bill(FakeTerm())
    bill.__wrapped__(7)
    await refund(FakeTerm())
    Biller().perform(FakeTerm())
    TokenWorker(group="bill").process(bill)
    if progress := Group("shop/bill").status().leases[0].progress:
        assert_type(progress.done / progress.total, float)


@resumable(customer_ids)  # type: ignore[arg-type]
def wrong_item(customer_id: str) -> None:
    pass


@resumable(customer_ids)  # type: ignore[arg-type]
def wrong_item_with_term(customer_id: str, term: Term) -> None:
    pass


class WrongItem(TokenWorker):
    def customers(self) -> list[int]:
        return []

    @resumable(customers)  # type: ignore[arg-type]
    def perform(self, customer_id: str, term: Term) -> None:
        pass


resumable(orders, key=lambda order: order.number)  # type: ignore[attr-defined]
resumable(customer_ids())  # type: ignore[arg-type]
