"""A lease that several hold together (rule 13 of docs/proof.md).

All sharers write as the holder that took the lease, and each write names all of them. For everybody else the lease is
simply held. While a writer waits for the sharers to leave, it holds a second lease, `turn_of(name)`, and no new sharer
joins. This only keeps the writer from waiting for ever, and the proof does not need it. So a sharer may compare wall
clocks to tell whether the writer is still there.
"""

import itertools
import math
import secrets
from dataclasses import replace
from typing import Any

from election.candidate import Candidate, Plan
from election.cell import LeaseCell, read_record, retry_until_settled
from election.clock import wall_ms
from election.errors import BadPolicy, LeadershipLost
from election.lease import Lease
from election.locks.rules import (
    after_leaving,
    after_reading,
    inherited_metadata,
    is_asked,
    seems_held,
    shared_metadata,
    sharers,
    with_me,
)
from election.record import Record, State
from election.rules import View
from election.term import LeaseTerm, Note, metadata_at


def turn_of(name: str) -> str:
    """Return the name of the lease that a writer holds while it waits for the sharers of `name` to leave."""
    return f"{name}/next"


class LockTerm(LeaseTerm):
    """The term of a lock. The end of its `with` block raises `LeadershipLost` if the lease was lost before."""

    def __exit__(self, *exc: object) -> None:
        lost = "" if self.valid or self.left else self.reason
        super().__exit__(*exc)
        if lost and not any(exc):
            raise LeadershipLost(f"{self.name}: lost before the end of the block (fence {self.fence}): {lost}")


class LockCandidate(Candidate):
    """A candidate for a lock with one holder."""

    term_type = LockTerm

    def waits_for_sharers(self) -> bool:
        """Return whether sharers hold the lease, as of the last look, so that more of them could join."""
        return bool(sharers(self.view.record))

    def holder(self) -> str:
        """Return in words who holds the lease, as of the last look."""
        return str(self.view.record)


class SharedCell(LeaseCell):
    """The cell of a shared lease, as one of its sharers sees it.

    Args:
        cell: the cell that this sharer had as a candidate.
        record: the record in the cell, which this sharer has written or is about to replace.
    """

    def __init__(self, cell: LeaseCell, record: Record) -> None:
        super().__init__(cell.register, cell.name)
        self.me, self.id, self.fence = member(cell), record.holder, record.fence
        # All sharers write as one holder. So each begins at a random number, and no two writes have the same key.
        self._writes = itertools.count(secrets.randbits(52))
        self.others = sharers(record) - {self.me}
        """Who may share the lease beside this sharer, as of the last look."""
        self._carried, self._asked = inherited_metadata(record), is_asked(record)

    def read(self) -> tuple[Record | None, Any]:
        """Return the record and its version. Remember who shares the lease by this record."""
        found, version = super().read()
        if found is None or found.state is State.VACANT or self.is_ours(found):
            self.others = after_reading(self.others, self.me, found)
        if found is not None and self.is_ours(found) and is_asked(found):
            self._asked, found = True, replace(found, asked=True)
        return found, version

    def is_ours(self, found: Record) -> bool:
        """Return whether the sharers of this lease have written this record."""
        return found.state is State.HELD and (found.holder, found.fence) == (self.id, self.fence)

    def metadata(self, _now: float = 0.0) -> dict[str, Any]:
        """Return the metadata to write while this sharer has the lease."""
        return shared_metadata(self.id, with_me(self.others, self.me), self._carried, self._asked)

    def leave(self, ttl: float) -> tuple[bool, None]:
        """Take our name out of the record, and open the lease if no other name is left.

        Return whether that is settled. It is not if somebody else wrote first.
        """
        found, version = super().read()
        if found is None or not self.is_ours(found):
            return True, None
        # Do not use `self.others`: the thread that renews may have changed it since. We write over `version`, so only
        # the names in that record count.
        others = after_reading(frozenset(), self.me, found)
        state = after_leaving(others)
        if state is None:
            return True, None
        metadata = shared_metadata(self.id, others, self._carried, is_asked(found)) if others else self._carried
        record = self.record(self.fence, state, ttl=ttl, note=metadata, before=found, over=version)
        return self.swap(record, version) is not None, None


def member(cell: LeaseCell) -> str:
    """Return the name under which the candidate of `cell` shares a lease."""
    return cell.id[:12]


class SharedTerm(LockTerm):
    """The term of one sharer. It is as valid as if this one held the lease alone. All sharers have the same fence."""

    def __init__(self, cell: LeaseCell, lease: Lease, *, note: Note, **more: Any) -> None:
        self._shared = SharedCell(cell, lease.record)
        super().__init__(self._shared, lease, note=self._shared.metadata, **more)

    def proclaim(self, note: Note) -> None:
        """Refuse the note: the metadata of a shared lease names its sharers.

        Raises:
            BadPolicy: always.
        """
        raise BadPolicy(f"{self.name}: a lease that is shared has no room for a note of one sharer")

    def is_unchanged(self) -> bool:
        """Return whether only other sharers have written into the cell since this term's last write."""
        if super().is_unchanged():
            return True
        found, version = self._shared.read()
        if found is None or not self._shared.is_ours(found):
            return False
        if (found.asked and not self._asked) or found.orders != self.orders:
            return False
        # The next renewal replaces the record that was seen just now. No other thread writes for this term meanwhile.
        self._lease = replace(self._lease, version=version)
        return True

    def _open(self, lease: Lease) -> None:
        retry_until_settled(lambda: self._shared.leave(lease.policy.ttl), self._clock)


class SharedCandidate(LockCandidate):
    """A candidate that takes a free lease to share it, or joins the sharers of a lease."""

    term_type = SharedTerm
    _first: Record | None = None
    """The record of the writer that waits for its turn; None if there is none."""

    def waits_for_sharers(self) -> bool:
        """Return False: it joins the sharers."""
        return False

    def holder(self) -> str:
        """Return in words who keeps this candidate from joining."""
        waits = self._first and sharers(self.view.record)
        return f"readers, and {self._first} waits to write" if waits else super().holder()

    def _attempt(self, plan: Plan, *, polled: bool) -> LeaseTerm | None:
        turn = View(read_record(self._register, turn_of(self.name))[0])
        self._first = turn.record if seems_held(turn, turn, wall_ms()) else None
        if self._first:  # let the writer go first
            self._look(polled=polled)
            return None

        def share(view: View) -> Note | None:
            note = plan(view)
            if note is None:
                return None
            return shared_metadata(self.id, {member(self._cell)}, metadata_at(note, self._clock.now()), False)

        def join() -> tuple[bool, LeaseTerm | None]:
            return self._join() if plan(self.view) is not None else (True, None)

        return super()._attempt(share, polled=polled) or retry_until_settled(join, self._clock)

    def _join(self) -> tuple[bool, LeaseTerm | None]:
        """Join the sharers of the lease, if there are any.

        Returns whether that is settled, and our term if we have joined. It is not settled if somebody else wrote first.
        """
        record, over = self.view.record, self.view.version
        if record is None or not sharers(record) or is_asked(record):
            return True, None
        if record.ttl_ms != math.ceil(self.policy.ttl * 1000):
            raise BadPolicy(f"{self.name} is shared with a ttl of {record.ttl:g} s: use that, not {self.policy.ttl:g}")
        cell, sent = SharedCell(self._cell, record), self._clock.now()
        ours = cell.record(
            record.fence, State.HELD, ttl=self.policy.ttl, note=cell.metadata(), before=record, over=over
        )
        version = cell.swap(ours, over)
        if version is None:
            self._look(polled=False)
            return False, None
        self._see(ours, version)
        return True, self._lead(Lease(ours, version, sent, self.policy), ours.note)
