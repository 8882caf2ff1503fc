"""A linearizability checker for the history of one cell.

This is Wing and Gong's search (1993) with Lowe's memoization (2017), specialized for writes with unique data. Reads and
correctly rejected swaps change nothing, so they are ordered as soon as they fit. The search branches only on writes
that expect the current value.
"""

import math
from collections import defaultdict
from collections.abc import Iterable, Sequence
from dataclasses import dataclass

NEVER = math.inf
"""The return time of an operation with an unknown outcome."""


@dataclass(frozen=True)
class Read:
    """A read that found `found` (None: no cell)."""

    who: str
    invoked: float
    returned: float
    found: bytes | None


@dataclass(frozen=True)
class Swap:
    """A swap of unique `data` over `expected` (None: creates the cell).

    `won` is None after `StoreUnavailable`: the swap may take effect any time after its invocation, or never. `excused`
    means that a rejection may be due to an invalidated version rather than to the cell's value.
    """

    who: str
    invoked: float
    returned: float
    expected: bytes | None
    data: bytes
    won: bool | None
    excused: bool = False


Operation = Read | Swap
Span = tuple[float, float]
_Node = tuple[int, int, bytes | None, float]


def find_violation(history: Iterable[Operation], losses: Sequence[Span] = (), first: bytes | None = None) -> str:
    """Return why the history is not linearizable, or "" if it is.

    Args:
        history: The operations on one cell, in any order.
        losses: Periods in which the cell may have been lost, any number of times.
        first: The initial value.
    """
    return _Search(history, losses).run(first)


class _Search:
    """`certain` indexes the operations with known outcomes by invocation time, and `writes` by expected value."""

    def __init__(self, history: Iterable[Operation], losses: Sequence[Span]) -> None:
        known = [each for each in history if not (isinstance(each, Swap) and each.excused and each.won is False)]
        self.all = sorted(known, key=lambda each: each.invoked)
        self.losses = losses
        self.writes: dict[bytes | None, list[int]] = defaultdict(list)
        self.certain: list[int] = []
        data = set[bytes]()
        for number, each in enumerate(self.all):
            if isinstance(each, Swap) and each.won is not False:
                self.writes[each.expected].append(number)
            if not (isinstance(each, Swap) and each.won is None):
                self.certain.append(number)
            if isinstance(each, Swap):
                assert each.data not in data, f"{each.data!r} was written by two swaps: they cannot be told apart"
                data.add(each.data)

    def run(self, first: bytes | None) -> str:
        """Search depth first.

        A node is (length of the completed prefix of `certain`, bitmask of completed operations, the cell's value, the
        latest invocation time of a completed operation).
        """
        begin = (0, 0, first, -NEVER)
        stack, tried, furthest = [begin], {begin}, begin
        while stack:
            node = stack.pop()
            node = self._observe(node)
            if node[0] == len(self.certain):
                return ""
            furthest = max(node, furthest, key=lambda each: each[1].bit_count())
            for following in self._steps(node):
                if following not in tried:
                    tried.add(following)
                    stack.append(following)
        return self._why(furthest)

    def _window(self, place: int, done: int) -> tuple[list[int], float]:
        """Return the certain operations that may come next, and the latest time the next one can have been invoked."""
        window, end = list[int](), NEVER
        for number in map(self.certain.__getitem__, range(place, len(self.certain))):
            if self.all[number].invoked > end:
                break
            if not done >> number & 1:
                window.append(number)
                end = min(end, self.all[number].returned)
        return [number for number in window if self.all[number].invoked <= end], end

    def _observe(self, node: _Node) -> _Node:
        """Greedily complete the operations that fit and change nothing, which never rules out a valid order."""
        place, done, state, latest = node
        while True:
            while place < len(self.certain) and done >> self.certain[place] & 1:
                place += 1
            for number in self._window(place, done)[0]:
                if self._fits(number, state) and not self._closes(number, latest):
                    done |= 1 << number
                    latest = max(latest, self.all[number].invoked)
                    break
            else:
                return place, done, state, latest

    def _fits(self, number: int, state: bytes | None) -> bool:
        """Return whether the operation is a read of `state`, or a swap that `state` rejects."""
        each = self.all[number]
        return each.found == state if isinstance(each, Read) else each.won is False and each.expected != state

    def _closes(self, number: int, latest: float) -> bool:
        """Return whether completing this operation would rule out a loss that is still possible."""
        return any(latest <= end < self.all[number].invoked for _, end in self.losses)

    def _steps(self, node: _Node) -> Iterable[_Node]:
        place, done, state, latest = node
        window, end = self._window(place, done)
        for since, until in self.losses if state is not None else ():
            if since <= end and latest <= until:
                yield place, done, None, max(latest, since)
        for number in window:
            if self._fits(number, state):
                yield place, done | 1 << number, state, max(latest, self.all[number].invoked)
        for number in self.writes[state]:
            each = self.all[number]
            if not done >> number & 1 and each.invoked <= end:
                assert isinstance(each, Swap)
                yield place, done | 1 << number, each.data, max(latest, each.invoked)

    def _why(self, node: _Node) -> str:
        place, done, state, _ = node
        window = "".join(f"\n    {self.all[number]}" for number in self._window(place, done)[0])
        before = [self.all[number] for number in range(len(self.all)) if done >> number & 1]
        last = "".join(f"\n    {each}" for each in before[-8:])
        return f"After {len(before)} operations, ending with{last}\nthe value is {state!r}. None can follow:{window}"
