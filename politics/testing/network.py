"""The workers of a `Rehearsal` reach the coordinator of a `StaticQueueWorker` without a network."""

from __future__ import annotations

import threading
from collections.abc import Mapping
from typing import Any

from election import LeasePolicy
from election.clock import Clock
from politics.sharing.assignment_table import ItemAssignment
from politics.sharing.connections import LocalConnection
from politics.sharing.consumer import CoordinatorLost
from politics.sharing.coordinator import Endpoint, FinishedItems
from politics.sharing.item_term import SessionLease, session_validity_seconds
from politics.testing.turns import WorkerClock


class InProcessNetwork:
    """Does what `Network` does, for workers that are all in one process. See there for the other arguments.

    Args:
        others: the networks of all workers, by address. This one adds itself.
        clock: the clock of the test, which knows which worker is paused.
    """

    def __init__(
        self,
        others: dict[str, InProcessNetwork],
        clock: WorkerClock,
        endpoint: Endpoint,
        _clock: Clock,
        policy: LeasePolicy,
    ) -> None:
        self.address, self.owner, self.endpoint = f"near://{id(self)}", clock.starting, endpoint
        self.clock, self.policy = clock, policy
        self._others = others
        others[self.address] = self

    def connect(self, address: str) -> PausableConnection:
        """Return a connection to another endpoint.

        Raises:
            CoordinatorLost: no leader is there.
        """
        there = self._others.get(address)
        if there is None or there.endpoint.coordinator is None:
            raise CoordinatorLost("nothing is assigned there")
        return PausableConnection(there, there.endpoint.coordinator)

    def close(self) -> None:
        self._others.pop(self.address, None)


class PausableConnection(LocalConnection):
    """A connection to the coordinator of another worker. If that worker is paused, nobody answers."""

    own = False

    def __init__(self, there: InProcessNetwork, coordinator: Any) -> None:
        super().__init__(coordinator)
        self._there, self._session_proof = there, SessionLease(there.clock, session_validity_seconds(there.policy))
        self.proof = self._session_proof

    def join(
        self, consumer: str, session_number: int, round_number: int, claims: Mapping[int, int]
    ) -> tuple[int, int, list[int]]:
        """See `Connection.join`."""
        asked = self._reach()
        answer = super().join(consumer, session_number, round_number, claims)
        self._session_proof.extend(asked)
        return answer

    def renew(self) -> None:
        """See `Connection.renew`."""
        asked = self._reach()
        super().renew()
        self._session_proof.extend(asked)

    def exchange(self, finished: FinishedItems, wanted: int) -> list[ItemAssignment] | None:
        """See `Connection.exchange`."""
        self._reach()
        return super().exchange(finished, wanted)

    def _reach(self) -> float:
        """Return the time before we ask.

        Raises:
            CoordinatorLost: the other worker is paused.
        """
        clock = self._there.clock
        asked = clock.now()
        if clock.is_paused(self._there.owner):
            clock.wait(threading.Event(), self._there.policy.renew_every)
            raise CoordinatorLost("no answer")
        return asked
