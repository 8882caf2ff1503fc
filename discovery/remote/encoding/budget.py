"""Limits that keep decoding linear in the message size: depth, containers, digits and hash collisions.

Collision limits apply per set, not per message, so a value that was accepted once can always be forwarded. Otherwise an
attacker could write a tuple that a ring accepts but no client can take.
"""

import decimal
import re
from collections import Counter
from collections.abc import Collection
from itertools import chain
from typing import Any

from discovery.errors import BadMessage
from discovery.remote.encoding.values import inside

__all__ = ["MAX_DEPTH", "MAX_DIGITS", "MAX_INT", "MAX_LISTS", "lists", "spread", "too_deep"]

MAX_DEPTH = 100
"""Maximum nesting depth: more than real data needs, and less than the stack allows."""

MAX_LISTS = 1_000_000
"""Maximum containers per message. An empty set takes 24 times more bytes in memory than on the wire."""

MAX_DIGITS = 4_300
MAX_INT = 10**MAX_DIGITS - 1
"""Size limits for `Decimal` and `int`. Python refuses to print longer ints, and comparing an int with a `Decimal` takes
quadratic time."""

MAX_ALIKE, MAX_LEVELS = 16, 3
"""Limits for set members with colliding hashes: average comparisons per member (weighted by size), and nesting levels
of such sets. Some collisions are legitimate: `hash(-1) == hash(-2)`."""

_FLAT, _LISTS = {str, int, float, bool, type(None), bytes}, {list, tuple}
_SMALL = 2**53
"""Ints below this have at most 16 digits and compare as fast as floats."""
_STRINGS = re.compile(rb'"(?:[^"\\]++|\\.)*+"?')


def lists(data: bytes | bytearray) -> int:
    """Count the containers in an encoded message. `data.count(b"[")` is a faster upper bound, so check that first."""
    return _STRINGS.sub(b"", data).count(b"[")


def too_deep(value: Any) -> bool:
    """Return whether a value is nested more than `MAX_DEPTH` deep."""
    level = [value]
    for _ in range(MAX_DEPTH + 2):
        held = [item if type(item) in _LISTS else inside(item) for item in level if type(item) not in _FLAT]
        level = list(chain.from_iterable(held))
        if not level:
            return False
    return True


def spread(members: list[Any]) -> list[Any]:
    """Return `members`, or raise `BadMessage` if hash collisions would make building a set of them too slow.

    Colliding integers are easy to find, and half a million fit in one message. Building that set would hold the GIL
    for half an hour.
    """
    if len(members) > 1:
        hashes = [hash(member) for member in members]
        if len(set(hashes)) < len(hashes):
            size, comparisons, levels = _alike(members, hashes)
            if comparisons > MAX_ALIKE * size or levels > MAX_LEVELS:
                raise BadMessage("Too many set members or dictionary keys share a hash")
    return members


def _alike(members: Collection[Any], hashes: list[int]) -> tuple[int, int, int]:
    """Return the total size, comparison cost and nesting levels of the members whose hashes collide."""
    count = Counter(hashes)
    size = comparisons = levels = 0
    for member, own in zip(members, hashes, strict=True):
        if count[own] > 1:
            its_size, its_cost, its_levels = _cost(member)
            size += its_size
            comparisons += count[own] * its_cost
            levels = max(levels, its_levels + 1)
    return size, comparisons, levels


def _cost(value: Any) -> tuple[int, int, int]:
    """Return a value's size, the cost of comparing it once, and its nesting levels of colliding sets.

    This takes linear time, because `spread` has already rejected sets with more than `MAX_LEVELS` levels.
    """
    if isinstance(value, int | decimal.Decimal):
        digits = len(str(value)) if isinstance(value, decimal.Decimal) else value.bit_length() * 3 // 10
        return 1 + digits // 16, 1 + (digits // 16) ** 2 // 10, 0  # comparing with a Decimal converts the int
    size, cost, levels = 1, 1, 0
    for held in inside(value):
        kind = type(held)
        if kind in _FLAT and (kind is not int or -_SMALL < held < _SMALL):
            size, cost = size + 1, cost + 1
            continue
        its_size, its_cost, its_levels = _cost(held)
        size, cost, levels = size + its_size, cost + its_cost, max(levels, its_levels)
    if isinstance(value, set | frozenset | dict):
        _, comparisons, its_levels = _alike(value, [hash(member) for member in value])
        cost, levels = cost + comparisons, max(levels, its_levels)
    return size, cost, levels
