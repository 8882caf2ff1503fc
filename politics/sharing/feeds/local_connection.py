"""How a loop reaches the feeder if that is in the same process: without the network, and without making text of items.

Its session outlives the lease of the feeder, so that it goes on while another feeder is elected. But it does so for one
lease at most, and a session over the network for two. Whoever kills the feeder kills this loop, too, and nobody is told
of it. So the record names its items (see `FeedState.near`), and the next feeder soon deals them again.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping

from election import LeasePolicy
from election.clock import Clock
from politics.sharing.assignment_table import ItemAssignment, Session
from politics.sharing.connections import asking, own_name
from politics.sharing.consumer import CoordinatorLost
from politics.sharing.coordinator import FinishedItems
from politics.sharing.feeds.coordinator import FeedCoordinator
from politics.sharing.item_term import Proof, SessionLease


class NearConnection:
    """See `Connection`.

    Args:
        find: returns the coordinator, in so many seconds at most; None if this process does not feed.
        clock: the clock for sessions.
        policy: the timings of the lease.
    """

    own = False

    def __init__(self, find: Callable[[float], FeedCoordinator | None], clock: Clock, policy: LeasePolicy) -> None:
        self._session_proof = SessionLease(clock, policy.trusted)
        self.proof: Proof = self._session_proof
        self._find, self._clock, self._within = find, clock, policy.renew_every
        self._coordinator: FeedCoordinator | None = None
        self._session: Session | None = None
        self._consumer, self._session_number, self._cancelled = "", 0, False

    def join(
        self, consumer: str, session_number: int, round_number: int, claims: Mapping[int, int]
    ) -> tuple[int, int, list[int]]:
        """See `Connection.join`."""
        self._coordinator = found = self._find(self._within)
        if found is None:
            raise CoordinatorLost("this process does not feed any more")
        asked, self._consumer, self._session_number = self._clock.now(), consumer, session_number
        with asking():
            self._session, held = found.join(consumer, own_name(), round_number, claims, session_number)
            self._session_proof.prolong(asked)
            return found.lead.fence, found.round, held

    def renew(self) -> None:
        """See `Connection.renew`."""
        assert self._coordinator
        asked = self._clock.now()
        with asking():
            self._coordinator.renew_near(self._consumer)
            self._session_proof.prolong(asked)

    def exchange(self, ended: FinishedItems, wanted: int) -> list[ItemAssignment] | None:
        """See `Connection.exchange`."""
        assert self._coordinator
        with asking():
            return self._coordinator.deal(self._consumer, ended, wanted, self._session_number, lambda: self._cancelled)

    def cancel(self) -> None:
        """See `Connection.cancel`."""
        self._cancelled = True
        if self._coordinator:
            self._coordinator.wake()

    def close(self) -> None:
        """See `Connection.close`."""
        self.cancel()
        if self._coordinator and self._session:
            self._coordinator.leave(self._consumer, self._session)
