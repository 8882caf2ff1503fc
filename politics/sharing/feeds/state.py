"""How far a feed is, as the record of its lease says it."""

from __future__ import annotations

import dataclasses
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from typing import Any

from election.record import Record, State
from politics.leading.lease_server import OTHERS, written
from politics.sharing.agenda import COORDINATOR_KEY, PROGRESS, ROOM
from politics.sharing.feeds.position import SignedPosition
from politics.sharing.progress import WINDOW, Progress, read

# Keys in the metadata of the record, beside `COORDINATOR_KEY`, `PROGRESS` and those of a `SignedPosition`.
OVER = "over"
"""True if all items are done, or the reason why the next one cannot travel. It stays in the record for good."""
ENDED = "ended"
"""True if the source has ended, and what was set aside is dealt again; otherwise it is not there."""
NEWEST = "newest"
"""The position of the source after the last item that was read, as `SignedPosition.note` writes it."""
NEAR = "near"
"""The items that are with the process that feeds: the first and the last of each row of numbers."""
MOST_NEAR = 4
"""How many rows of numbers the metadata names, at most."""
ASIDE = "aside"
"""How many items are set aside; it is not there if none are."""
RETRY_REQUEST_KEY = "again"
"""The last order to deal again what is set aside: an order in the record, and in the metadata once it is followed."""


@dataclass(frozen=True, slots=True)
class FeedState:
    """How far a feed is.

    If nothing is known, the feed begins at once, although the record of an earlier feeder may have been lost. Then
    everything is done again, and an item may be with two consumers. To exclude that, each feed in a new store would
    have to wait.
    """

    progress: Progress = field(default_factory=Progress)
    position: Any = None
    """Where the source is at the first item that is not done: a number of items or bytes, or the key of a row. The next
    feeder begins there."""
    over: bool | str = False
    """True if all items are done; a text if the next one cannot travel, which says why."""
    lost: bool = False
    """Whether the record may have been lost after it said this. Then consumers may have later items, so nothing new is
    assigned until all sessions with the earlier feeder have ended. The feed goes on from what a vacant record says, or
    from what this process has last seen, whichever is further."""
    aside: int = 0
    """How many items are set aside. They count as done."""
    order: str = ""
    """The last order to deal them again."""
    ended: bool = False
    """Whether only items are dealt again that were set aside."""
    newest: Any = None
    """Where the source is after the last item that was read. If it is not there again, other items have changed."""
    near: tuple[int, ...] = ()
    """The items that are with loops in the process that feeds. They are free a lease after its own: see `near.py`."""

    @classmethod
    def of(cls, record: Record | None) -> FeedState:
        """Return what a record says."""
        note: Mapping[str, Any] = record.note if record else {}
        progress, over = read(note.get(PROGRESS)), note.get(OVER, False)
        if progress is None or not isinstance(over, bool | str):
            return cls()
        aside, order = note.get(ASIDE, 0), record.orders.get(RETRY_REQUEST_KEY) if record else None
        order = order if isinstance(order, str) else ""
        ended = note.get(ENDED) is True
        if over is True and order and order != note.get(RETRY_REQUEST_KEY):
            over, ended = False, True
        state = cls(
            progress,
            SignedPosition.read(note),
            over,
            aside=aside if type(aside) is int else 0,
            order=order,
            ended=ended,
            newest=SignedPosition.read(newest) if isinstance(newest := note.get(NEWEST), dict) else None,
            near=_read(note.get(NEAR)),
        )
        return state.after_loss() if record and record.state is State.VACANT else state

    def after_loss(self) -> FeedState:
        """Return this state for a feed whose record was lost after it."""
        return dataclasses.replace(self, progress=dataclasses.replace(self.progress, free=()), near=(), lost=True)

    def note(self, address: str) -> dict[str, Any]:
        """Return what to write into the record; `of` reads it.

        Args:
            address: where the coordinator is.
        """
        progress = self.progress.note()
        where = written(COORDINATOR_KEY, address)
        note = {**where, PROGRESS: progress, **SignedPosition.note(self.position), OVER: self.over}
        note |= {ASIDE: self.aside} if self.aside else {}
        note |= {RETRY_REQUEST_KEY: self.order} if self.order else {}
        note |= {ENDED: True} if self.ended else {}
        newest = {} if self.newest is None else {NEWEST: SignedPosition.note(self.newest)}
        near = {NEAR: _rows(self.near)} if self.near else {}
        short = {**note, PROGRESS: progress[:3]}
        possible = ({**note, **newest, **near}, {**note, **newest}, note, short, {**short, OTHERS: ""})
        return next((each for each in possible if len(str(each)) <= ROOM), possible[-1])


def _rows(numbers: Iterable[int]) -> list[int]:
    """Return the first and the last of each row of numbers, of a few rows."""
    rows = list[int]()
    for number in sorted(numbers):
        if rows and number == rows[-1] + 1:
            rows[-1] = number
        else:
            rows += [number, number]
    return rows[: 2 * MOST_NEAR]


def _read(rows: object) -> tuple[int, ...]:
    """Return the numbers of which `_rows` has returned this; none if it is something else."""
    if not isinstance(rows, list) or len(rows) % 2 or any(type(number) is not int for number in rows):
        return ()
    pairs = [*zip(rows[::2], rows[1::2], strict=True)]
    if any(last - first >= WINDOW for first, last in pairs) or len(pairs) > MOST_NEAR:
        return ()
    return tuple(number for first, last in pairs for number in range(first, last + 1))
