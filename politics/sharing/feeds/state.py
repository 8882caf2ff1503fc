"""The state of a feed, as stored in its lease record."""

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

# Metadata keys in the lease record. They are shared with older versions and must not change.
OVER = "over"
ENDED = "ended"
NEWEST = "newest"
NEAR = "near"
ASIDE = "aside"
RETRY_REQUEST_KEY = "again"
"""The last request to retry dead-lettered items: in the record's orders, and also in its metadata once applied."""

MOST_NEAR = 4
"""`FeedState.local_items` is stored as at most this many ranges."""


@dataclass(frozen=True, slots=True)
class FeedState:
    """A feed's progress and resume point.

    Without a record the feed starts immediately, even though a previous feeder's record may have been lost. Everything
    then runs again, and two consumers may hold the same item. Preventing that would delay every feed on a new store.
    """

    progress: Progress = field(default_factory=Progress)
    position: Any = None
    """The source position before the first unfinished item, where the next feeder resumes."""
    over: bool | str = False
    """True, permanently, once all items are done; or the error that prevents reading the next item."""
    lost: bool = False
    """Whether later writes may have been lost. Consumers may then hold later items, so nothing new is assigned until
    all sessions with the previous feeder have expired. The feed resumes from the vacant record or from the last state
    that this process saw, whichever is further ahead."""
    aside: int = 0
    """The number of dead-lettered items. They count as done."""
    order: str = ""
    """The ID of the last request to retry them."""
    ended: bool = False
    """Whether the source is exhausted and only dead-lettered items are being retried."""
    newest: Any = None
    """The source position after the last item read. If a reread does not reach it, the source has changed."""
    near: tuple[int, ...] = ()
    """Items held in the feeder's own process. They are free one lease after its own ends; see `local_connection`."""

    @classmethod
    def of(cls, record: Record | None) -> FeedState:
        """Read the state from a record. A missing or malformed record gives a new feed."""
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
        """Return this state, marked as possibly outdated by a lost record."""
        return dataclasses.replace(self, progress=dataclasses.replace(self.progress, free=()), near=(), lost=True)

    def note(self, address: str) -> dict[str, Any]:
        """Encode the state with the coordinator's `address`, dropping optional parts until it fits a record."""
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
    """Encode numbers as a flat list of inclusive ranges, keeping only the first few."""
    rows = list[int]()
    for number in sorted(numbers):
        if rows and number == rows[-1] + 1:
            rows[-1] = number
        else:
            rows += [number, number]
    return rows[: 2 * MOST_NEAR]


def _read(rows: object) -> tuple[int, ...]:
    """Reverse `_rows`. Malformed input gives no numbers."""
    if not isinstance(rows, list) or len(rows) % 2 or any(type(number) is not int for number in rows):
        return ()
    pairs = [*zip(rows[::2], rows[1::2], strict=True)]
    if any(last - first >= WINDOW for first, last in pairs) or len(pairs) > MOST_NEAR:
        return ()
    return tuple(number for first, last in pairs for number in range(first, last + 1))
