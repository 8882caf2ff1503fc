"""Services with an interface, in typical use. Type-checked, never run."""

from typing import Any, Protocol, assert_type

from discovery import Registry
from politics import Shared


class Stock(Protocol):
    def count(self, item: str) -> int: ...


class Counter:
    def __init__(self, start: int) -> None:
        self.number = start

    def next(self) -> int:
        self.number += 1
        return self.number


with Registry(app="shop") as registry:
    assert_type(registry.lookup("distributed://shop/Stock"), Any)
    assert_type(registry.lookup("distributed://shop/Stock", Stock), Stock)
    assert_type(registry.lookup("distributed://shop/Stock", Stock, timeout=5).count("apples"), int)
    assert_type(registry.find("Counter", Counter).next(), int)
    with registry.borrow("Counter", Counter, ttl=5) as counter:
        assert_type(counter.next(), int)
    with registry.borrow("Counter") as anything:
        assert_type(anything, Any)

with Shared("counter", lambda: Counter(3), store="memory://") as shared:
    assert_type(shared, Counter)
with Shared[Stock]("stock") as stock:
    assert_type(stock.count("apples"), int)
