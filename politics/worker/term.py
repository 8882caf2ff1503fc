"""What the work of one slot or tick is given."""

from collections.abc import Mapping
from typing import Any, Protocol

from election.clock import LostEvent
from politics.worker.agenda import Assignment


class Lease(Protocol):
    """What a term rests on: a `LeaseTerm`, or an item that the coordinator has assigned to us."""

    name: str
    fence: int

    @property
    def lost(self) -> LostEvent: ...

    @property
    def valid(self) -> bool: ...

    def remaining(self) -> float: ...

    def check(self) -> None: ...

    def ask_to_stop(self, reason: str) -> None: ...


class Term:
    """What the work of one slot or tick is given. All members may be used from any thread."""

    def __init__(self, lead: Lease, assignment: Assignment) -> None:
        self._lease = lead
        self.name = lead.name
        """The name of the lease: a group, or a job of a `Scheduler`."""
        self.fence = lead.fence
        """A number that is larger than in every earlier leader's term. Where effects land, refuse a smaller one."""
        self.iteration = assignment.number
        """The number of the slot; with a schedule that of the tick, its milliseconds since 1970."""
        self.tick = assignment.tick
        """The scheduled instant, in UTC; None where no tick of a schedule is run."""
        self.event_fields, self.label = assignment.event_fields, assignment.label
        """How events and logs name the work: the fields of an event, and a text for people."""
        self.takeover = assignment.takeover
        """Whether an earlier leader may have begun this work. It is true if that leader was interrupted, and also if
        the store has lost the record together with its leader. If it is false, no earlier leader has begun it. Slots
        have an exception, if the store falls silent and then loses the record: see `may_be_lost` in `slots.py`."""
        self.lost = lead.lost
        """An event that is set when leadership is no longer proven, or the worker is to stop. Check it, or wait for it
        to be set."""

    @property
    def about(self) -> Mapping[str, Any]:
        """The former name of `event_fields`."""
        return self.event_fields

    @property
    def valid(self) -> bool:
        """Whether leadership is proven now. Once it is false it stays so."""
        return self._lease.valid

    def remaining(self) -> float:
        """Return the seconds for which leadership is proven if no renewal succeeds any more."""
        return self._lease.remaining()

    def check(self) -> None:
        """Return while this worker leads, raise when it does not.

        Raises:
            LeadershipLost: leadership can no longer be proven, or the worker was asked to stop. Do not catch it: the
                slot then counts as interrupted, and the next leader learns of it.
        """
        self._lease.check()

    def __repr__(self) -> str:
        return f"<Term {self.label} takeover={self.takeover} of {self._lease!r}>"
