"""Decides whether a shard's next owner gets `term.takeover`. Pure.

An owner may release a dead worker's shard before it has started the job, for example to a member that has just joined.
Its record then passes the flag on. See "A shard's job learns of a dead owner" in `contributing/proof.md`.
"""

from election.lease import LeasePolicy
from election.record import State
from election.rules import View
from politics.worker.record.slots import may_be_lost

TAKEOVER = "takeover"
"""The key in a shard's metadata. It is true or absent."""


def is_takeover(view: View, policy: LeasePolicy, now: float) -> bool:
    """Return whether a member that takes the shard from this view at `now` may find interrupted work."""
    record = view.record
    if record and (record.state is State.HELD or record.note.get(TAKEOVER) is True):
        return True
    return may_be_lost(view.fence > 0, view, policy, now)
