"""The slots or ticks of a worker, each with items: what a leader writes of them into the record, and reads there."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import replace
from typing import Any

from election.record import Record, State
from election.rules import View, is_own_takeover
from election.term import Note, metadata_at
from politics.leading.lease_server import OTHERS, address_in, written
from politics.sharing.consumer import Notice
from politics.sharing.progress import Progress, read
from politics.worker.agenda import Agenda, Assignment
from politics.worker.attempts import CRASHES
from politics.worker.slots import ERROR, FAILURES, SUCCEEDED

# Keys in the metadata of the record, beside the slot or the tick.
COORDINATOR_KEY = "dealer"
"""The address of the coordinator. It has an id that nobody can guess."""
PROGRESS = "dealt"
"""How far the items are: see `Progress.note`."""
ITEMS = "n"
"""How many items there are; version 0.2.0 does not write it. The name is short, since a record has little room."""
ROOM = 590
"""Characters of metadata that fit into any record."""


class ItemNote:
    """The metadata of a slot or tick with items. The lease renewer calls it whenever it writes the record.

    If there is not enough room, it leaves out which items are free, and which ticks were skipped and are not reported
    yet. Then the next leader has to wait before it assigns the free items, and does not report these ticks.
    """

    def __init__(
        self, inner: Note, address: Callable[[], str], progress: Progress, size: int, *, lost: bool = False
    ) -> None:
        self._inner, self._address, self._size = inner, address, size
        self.start, self.lost = progress, lost
        """How far the items were when this leader began with them, and whether the last assignments may be unknown."""
        self.progress: Callable[[], list[Any]] = progress.note
        """Returns how far the items are now: replace it when there is a coordinator."""

    def __call__(self, now: float) -> Mapping[str, Any]:
        progress = self.progress()
        where = written(COORDINATOR_KEY, self._address())
        note = {**metadata_at(self._inner, now), **where, PROGRESS: progress, ITEMS: self._size}
        if len(str(note)) > ROOM:
            for each in ("skipped", "due", FAILURES, ERROR, SUCCEEDED):
                note.pop(each, None)
            note[PROGRESS] = progress[:3]
        if len(str(note)) > ROOM:
            note.pop(OTHERS, None)
        if len(str(note)) > ROOM:
            note.pop(CRASHES, None)
        return note


class ItemAgenda:
    """The slots or ticks of another agenda, each with `size` items. A new leader goes on where the last one was.

    If the record may have been lost, the last assignments are unknown. Then every item is in doubt that is not known to
    be done. If there is no record at all, we ask the store. Nothing was lost if it remembers everything since the
    last moment at which a session with an earlier leader could have begun.

    If the last leader had another number of items, the same numbers stand for other work. Then all our items are to be
    done, and are in doubt too.

    Args:
        inner: which slot or tick is due.
        size: the number of items in each.
        address: returns where our coordinator is now.
        remembers: returns whether the store remembers everything since that moment.
        heard: called at each look at the record of a leader, with where its coordinator is, if it has one.
    """

    def __init__(
        self,
        inner: Agenda,
        size: int,
        address: Callable[[], str],
        *,
        remembers: Callable[[], bool],
        heard: Callable[[Notice], object],
    ) -> None:
        self.keeps_lease, self.unit = inner.keeps_lease, inner.unit
        self._inner, self._size, self._address, self._remembers, self._heard = inner, size, address, remembers, heard
        self._known: tuple[int, Progress] | None = None
        self._certain = False
        self.note: ItemNote | None = None
        """The metadata of the slot or tick that has begun; None if its items are not to be done."""

    def learn(self, view: View, me: str) -> None:
        """Take note of what was seen: see `Agenda`."""
        self._inner.learn(view, me)
        if is_own_takeover(view, me):
            return
        record = view.record
        # A vacant record may be older than the last assignment. One that the store has brought back counts as vacant.
        self._certain = record is not None and record.state is not State.VACANT
        if record is None:
            return
        items = record.note.get(ITEMS)
        if items not in (None, self._size):
            self._known = None
        elif progress := read(record.note.get(PROGRESS)):
            self._known = _number(record), progress
        if record.state is State.HELD:
            self._heard(Notice(address_in(record.note, COORDINATOR_KEY), record.fence, _number(record), items))

    def take(self, view: View) -> Assignment:
        """Return the slot or tick to begin with.

        Raises:
            StoreUnavailable: the store had to be asked, and did not answer.
        """
        inner = self._inner.take(view)
        lost = not self._certain and inner.run and (inner.takeover or not self._remembers())
        return self._with_items(inner, lost=lost)

    def next(self, orders: Mapping[str, Any]) -> Assignment:
        """Return the slot or tick that is due."""
        return self._with_items(self._inner.next(orders), lost=False)

    def begin(self, assignment: Assignment) -> None:
        """Take note that it has begun."""
        self._inner.begin(assignment.state)
        self.note = assignment.note if isinstance(assignment.note, ItemNote) else None

    def end(self, assignment: Assignment, error: str = "") -> Assignment:
        """Take note that all of its items are done."""
        ended = self._inner.end(assignment.state, error)
        return replace(ended, state=ended)

    def retry(self, assignment: Assignment, error: str) -> Assignment:
        """Return what is written already: items fail one by one, and it says which are left."""
        return assignment

    def seconds_until_next(self) -> float:
        """Return the seconds after which to ask for the `next`."""
        return self._inner.seconds_until_next()

    def until_due(self) -> float:
        """Return the seconds until the next slot or tick comes due."""
        return self._inner.until_due()

    def _with_items(self, inner: Assignment, *, lost: bool) -> Assignment:
        """Return the slot or tick with the metadata of its items.

        Args:
            inner: the slot or tick.
            lost: whether the last assignments may be unknown.
        """
        if not inner.run:
            return replace(inner, state=inner)
        known = self._known[1] if self._known and self._known[0] == inner.number else None
        start = known or Progress()
        lost |= inner.takeover and known is None
        if lost:
            start = replace(start, assigned=max(self._size, start.assigned), free=())
        elif not inner.takeover:
            start = Progress()
        return replace(inner, state=inner, note=ItemNote(inner.note, self._address, start, self._size, lost=lost))


def _number(record: Record) -> int:
    """Return the number of the slot or tick in a record; -1 if there is none."""
    number = record.note.get("slot", record.note.get("tick"))
    return number if type(number) is int else -1
