"""Connects a loop to a feeder in the same process, bypassing the network and serialization.

The session outlives the feeder's lease so that work continues during an election, but by one lease instead of a remote
session's two. A crash of the feeder kills this loop as well, with no connection close to signal it. So the record lists
the loop's items (`FeedState.local_items`), and the next feeder reassigns them sooner.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping

from election import LeasePolicy
from election.clock import Clock
from politics.sharing.assignment_table import ItemAssignment, Session
from politics.sharing.connections import coordinator_request, worker_name
from politics.sharing.consumer import CoordinatorLost
from politics.sharing.coordinator import FinishedItems
from politics.sharing.feeds.coordinator import FeedCoordinator
from politics.sharing.item_term import Proof, SessionLease


class LocalFeedConnection:
    """A `Connection` to this process's feeder. `find(timeout)` returns its coordinator, or None if there is none."""

    own = False

    def __init__(self, find: Callable[[float], FeedCoordinator | None], clock: Clock, policy: LeasePolicy) -> None:
        self._session_proof = SessionLease(clock, policy.trusted)
        self.proof: Proof = self._session_proof
        self._find = find
        self._clock = clock
        self._timeout = policy.renew_every
        self._coordinator: FeedCoordinator | None = None
        self._session: Session | None = None
        self._consumer = ""
        self._session_number = 0
        self._cancelled = False

    def join(
        self, consumer: str, session_number: int, round_number: int, claims: Mapping[int, int]
    ) -> tuple[int, int, list[int]]:
        """See `Connection.join`."""
        self._coordinator = found = self._find(self._timeout)
        if found is None:
            raise CoordinatorLost("This process is no longer the feeder")
        requested_at = self._clock.now()
        self._consumer = consumer
        self._session_number = session_number
        with coordinator_request():
            self._session, held = found.join(consumer, worker_name(), round_number, claims, session_number)
            self._session_proof.extend(requested_at)
            return found.lease_term.fence, found.round, held

    def renew(self) -> None:
        """See `Connection.renew`."""
        assert self._coordinator
        requested_at = self._clock.now()
        with coordinator_request():
            self._coordinator.renew_local(self._consumer)
            self._session_proof.extend(requested_at)

    def exchange(self, finished: FinishedItems, wanted: int) -> list[ItemAssignment] | None:
        """See `Connection.exchange`."""
        assert self._coordinator
        with coordinator_request():
            return self._coordinator.exchange_local(
                self._consumer, finished, wanted, self._session_number, lambda: self._cancelled
            )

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
