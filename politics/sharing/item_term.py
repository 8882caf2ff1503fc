"""How long a session lasts, and how long an item is certainly ours."""

from __future__ import annotations

import math
from typing import Protocol

from election import LeadershipLost, LeasePolicy
from election.clock import Clock, LostEvent
from election.runtime.forks import fork_detector
from politics.sharing.assignment_table import ItemAssignment, ItemOutcome

SESSION_LEASES = 2
"""How many leases a session lasts that is not renewed.

So a consumer goes on with its item while a leader dies and another one is elected. The election takes a lease and a
poll, and the last renewal was at most a third of a lease before.
"""


def session_validity_seconds(policy: LeasePolicy) -> float:
    """Return the seconds for which a consumer trusts its session, from the moment before it asked for it.

    This is shorter than `session_distrusted`, and begins earlier. So the consumer stops first, however late a message
    is and however wrong a clock runs, within the `drift` of the policy.
    """
    return SESSION_LEASES * policy.trusted


def session_distrusted(policy: LeasePolicy) -> float:
    """Return the seconds for which a coordinator honours a session, from a moment after the consumer asked for it."""
    return policy.distrusted(SESSION_LEASES * policy.ttl)


class Proof(Protocol):
    """What proves that an item is ours: a `SessionLease`, or the lease of this process if it leads itself."""

    @property
    def reason(self) -> str:
        """Why the work must stop; empty if it need not."""
        ...

    def remaining(self) -> float:
        """Return for how many seconds the proof lasts if it is not prolonged; 0.0 if it is over."""
        ...


class SessionLease:
    """A session as its consumer sees it. It lasts `seconds` from the moment before it was last asked for."""

    reason = ""

    def __init__(self, clock: Clock, seconds: float) -> None:
        self._clock, self._seconds, self._until = clock, seconds, -math.inf

    def remaining(self) -> float:
        """Return for how many seconds it lasts; 0.0 if it is over."""
        return max(0.0, self._until - self._clock.now())

    def prolong(self, asked: float) -> None:
        """Let the session last from `asked` on, the moment before we asked for what the coordinator has granted now."""
        self._until = asked + self._seconds


class ItemTerm:
    """The time for which one item is ours. It has the members of a `LeaseTerm` that a `Term` needs."""

    def __init__(self, assignment: ItemAssignment, number: int, proof: Proof, clock: Clock) -> None:
        self.assignment, self.round, self.fence, self.proof = assignment, number, assignment.fence, proof
        self.name = f"item {assignment.number}"
        self.outcome: ItemOutcome | None = None
        self.result: str | None = None
        """What the coordinator is told beside the outcome."""
        self._clock, self._stop_reason, self._lost_reason = clock, "", ""
        self._forked = fork_detector()

    @property
    def lost(self) -> LostEvent:
        """Is set when the work must stop. It is made when somebody asks for it, since many items are quick."""
        event: LostEvent = vars(self).get("_lost") or vars(self).setdefault("_lost", LostEvent(self))
        return event

    @property
    def _asked(self) -> str:
        """Why the work must stop although the item is ours."""
        return self._stop_reason or self.proof.reason

    @property
    def held(self) -> bool:
        """Whether nobody else can have the item now. Once this is false it stays so."""
        if self._lost_reason or self._forked():
            return False
        if self.proof.remaining() > 0:
            return True
        self._lost_reason = "its coordinator has been silent"
        return False

    @property
    def valid(self) -> bool:
        """Whether the item is certainly ours now, and its work has not ended. Once this is false it stays so."""
        return self.outcome is None and self.held

    @property
    def report(self) -> tuple[int, int, str, str | None]:
        """What the coordinator is told when the work has ended."""
        return self.assignment.number, self.fence, str(self.outcome), self.result

    def remaining(self) -> float:
        """Return the seconds for which the item is ours if nobody answers any more."""
        return self.proof.remaining() if self.valid else 0.0

    def check(self) -> None:
        """Return while the item is ours, and raise when it is not.

        Raises:
            LeadershipLost: it is not ours, or this worker was asked to stop.
        """
        if self.lost.is_set():
            forked = "this process is a fork" if self._forked() else ""
            reason = forked or self._lost_reason or self._asked or "its work has ended"
            raise LeadershipLost(f"{self.name} (fence {self.fence}): {reason}")

    def ask_to_stop(self, reason: str) -> None:
        """Set `lost`, so that the work stops. The item remains ours until we give it back."""
        self._stop_reason = self._stop_reason or reason
        self.lost.wake()

    def drop(self, reason: str) -> None:
        """Take note that somebody else may have the item now."""
        self._lost_reason = self._lost_reason or reason
        self.lost.wake()
