"""An in-process network that connects the `StaticQueueWorker`s of a `Rehearsal` to their coordinator."""

import threading
import weakref
from collections.abc import Callable, Mapping
from typing import Any

from election import LeasePolicy
from election.clock import Clock
from politics.sharing.assignment_table import ItemAssignment
from politics.sharing.connections import LocalConnection
from politics.sharing.consumer import CoordinatorLost, CoordinatorRefused
from politics.sharing.coordinator import Endpoint, FinishedItems
from politics.sharing.item_term import SessionLease, session_validity_seconds

_networks: weakref.WeakValueDictionary[str, InProcessNetwork] = weakref.WeakValueDictionary()
"""Every worker's network, by address."""


class InProcessNetwork:
    """Replaces `Network` under a fake clock. `is_paused` tells whether the test has paused this worker."""

    def __init__(self, endpoint: Endpoint, clock: Clock, policy: LeasePolicy, is_paused: Callable[[], bool]) -> None:
        self.address = f"near://{id(self)}"
        self.endpoint = endpoint
        self.clock = clock
        self.policy = policy
        self.is_paused = is_paused
        _networks[self.address] = self

    def connect(self, address: str) -> PausableConnection:
        """Connect to the coordinator at `address`. Raise `CoordinatorLost` if there is none."""
        remote = _networks.get(address)
        if remote is None:
            raise CoordinatorLost(f"No worker at {address}")
        if remote.endpoint.coordinator is None:
            raise CoordinatorRefused(f"No coordinator at {address}")
        return PausableConnection(remote, remote.endpoint.coordinator)

    def close(self) -> None:
        """Make this worker unreachable."""
        _networks.pop(self.address, None)


class PausableConnection(LocalConnection):
    """A connection to another worker's coordinator. Requests time out while that worker is paused."""

    own = False

    def __init__(self, remote: InProcessNetwork, coordinator: Any) -> None:
        super().__init__(coordinator)
        self._remote = remote
        self._session_proof = SessionLease(remote.clock, session_validity_seconds(remote.policy))
        self.proof = self._session_proof

    def join(
        self, consumer: str, session_number: int, round_number: int, claims: Mapping[int, int]
    ) -> tuple[int, int, list[int]]:
        sent_at = self._send_request()
        response = super().join(consumer, session_number, round_number, claims)
        self._session_proof.extend(sent_at)
        return response

    def renew(self) -> None:
        sent_at = self._send_request()
        super().renew()
        self._session_proof.extend(sent_at)

    def exchange(self, finished: FinishedItems, wanted: int) -> list[ItemAssignment] | None:
        self._send_request()
        return super().exchange(finished, wanted)

    def _send_request(self) -> float:
        """Return the time at which the request is sent. Raise `CoordinatorLost` if the other worker is paused."""
        clock = self._remote.clock
        sent_at = clock.now()
        if self._remote.is_paused():
            clock.wait(threading.Event(), self._remote.policy.renew_every)
            raise CoordinatorLost("The coordinator is not responding")
        return sent_at
