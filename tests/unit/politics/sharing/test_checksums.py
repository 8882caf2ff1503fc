"""The checksums by which a new feeder recognizes an item."""

import sys
import zlib
from dataclasses import dataclass, field

import pytest

from discovery.errors import CannotTravel
from discovery.remote import by_value
from election.stores.memory import MemoryRegister
from politics import feed, items
from politics.sharing.feeds.checksums import item_checksum
from tests.support.feeds import done_one_by_one, drained
from tests.support.processes import ROOT, run

pytestmark = pytest.mark.slow

PRINT_CHECKSUMS = """
from dataclasses import dataclass
from politics.sharing.feeds.checksums import item_checksum

@dataclass
class Order:
    tags: object

tags = set("abcdefgh")
pairs = {frozenset((tag, tag * 2)) for tag in tags}
for item in (tags, [1, tags, tags], {"tags": tags}, {frozenset(tags): 1}, Order({"x": (tags,)}), pairs):
    print(item_checksum(item))
"""


@dataclass
class Order:
    lines: object
    notes: object = field(default=None, repr=False)


@by_value
@dataclass
class Unprintable:
    number: int

    def __repr__(self):
        raise LookupError("its session has ended")


def test_checksum_of_an_item_with_sets_is_the_same_in_every_process():
    printed = [run(sys.executable, "-c", PRINT_CHECKSUMS, cwd=ROOT, env={"PYTHONHASHSEED": seed}) for seed in "12"]
    assert printed[0] == printed[1]
    assert len(set(printed[0].split())) == 6


@pytest.mark.parametrize(
    "item", ["{a, b}", {"b": 1, "a": [2]}, Order({"ä": 1}), Order({}, notes={"a", "b"}), {1, 2, 10}, [set(), {"a"}]]
)
def test_stored_checksums_stay_valid(item):
    assert item_checksum(item) == zlib.crc32(ascii(item).encode())


def test_item_whose_repr_raises_is_fed_and_recognized():
    assert item_checksum(Unprintable(1)) == item_checksum(Unprintable(1)) != item_checksum(Unprintable(2))
    with feed("orders", [Unprintable(1), Unprintable(2)], store=MemoryRegister()) as batch:
        assert [order.number for order in drained(items(batch))] == [1, 2]


def test_item_that_can_be_neither_printed_nor_sent_stops_the_feed_after_the_earlier_items():
    found = []
    with feed("orders", [1, 10**5000], store=MemoryRegister()) as batch, pytest.raises(CannotTravel, match="Item 1"):
        found.extend(done_one_by_one(items(batch)))
    assert found == [1]
