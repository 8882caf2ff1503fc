"""Connections from a consumer to a coordinator, over the network or within the process."""

from __future__ import annotations

import contextlib
import os
import socket
from collections.abc import Iterator, Mapping
from typing import Any

from discovery.remote.address import Address
from discovery.remote.client import Call, Client, RemoteStream
from election import LeasePolicy
from election.clock import Clock
from politics.leading.lease_server import LeaseServer, address_in
from politics.sharing.agenda import COORDINATOR_KEY, PROGRESS
from politics.sharing.assignment_table import ItemAssignment, Session
from politics.sharing.consumer import LAST_WORD, CoordinatorLost
from politics.sharing.coordinator import Coordinator, Endpoint, FinishedItems, shown
from politics.sharing.item_term import Proof, SessionLease, session_validity_seconds
from politics.sharing.progress import read


@contextlib.contextmanager
def asking() -> Iterator[None]:
    """Convert any error in a coordinator request to `CoordinatorLost`."""
    try:
        yield
    except Exception as exc:  # noqa: BLE001 - the peer may send any error class, or a malformed response
        # Drop the traceback: it references the connection, which would stay open as long as the error lives.
        raise CoordinatorLost(str(exc) or repr(exc)) from exc.with_traceback(None)


def own_name() -> str:
    """Return this process's `host:pid`."""
    return shown(f"{socket.gethostname()}:{os.getpid()}")


def look(note: Mapping[str, Any], within: float) -> dict[str, Any] | None:
    """Query a leader for its `Coordinator.status`. Return None if it does not distribute items.

    If the leader is unreachable, the result comes from its record: `done` is set, `items` is None and `hands` is empty.

    Args:
        note: the metadata of the leader's record.
        within: the timeout in seconds; 0 skips the query.
    """
    progress, address = read(note.get(PROGRESS)), address_in(note, COORDINATOR_KEY)
    if progress is None or not address:
        return None
    if within:
        with contextlib.suppress(CoordinatorLost), asking(), Client(connect_timeout=within) as client:
            told = client.call(Address.parse(address), "look", within=within)
            hands = {shown(who): [*map(int, items)] for who, items in told["hands"].items()}
            return {
                "items": None if told["items"] is None else int(told["items"]),
                "done": int(told["done"]),
                "hands": hands,
            }
    return {"items": None, "done": progress.count(), "hands": {}}


class Network(LeaseServer):
    """A worker's networking: serves its own endpoint and opens connections to others.

    Raises:
        BadPolicy: this host cannot listen on the address in `$POLITICS_INTERFACES`.
    """

    def __init__(self, endpoint: Endpoint, clock: Clock, policy: LeasePolicy) -> None:
        super().__init__(policy)
        self._clock, self._policy = clock, policy
        self.serve(endpoint)

    def connect(self, address: str) -> RemoteConnection:
        """Return a connection to another process's endpoint."""
        return RemoteConnection(self.client, address, self._clock, self._policy)


class RemoteConnection:
    """A `Connection` to a coordinator in another process.

    Raises:
        CoordinatorLost: `address` is malformed.
    """

    own = False

    def __init__(self, client: Client, address: str, clock: Clock, policy: LeasePolicy) -> None:
        with asking():
            self._address = Address.parse(address)
        self._session_proof = SessionLease(clock, session_validity_seconds(policy))
        self.proof: Proof = self._session_proof
        self._client, self._clock, self._within = client, clock, policy.renew_every
        self._consumer, self._session_number = "", 0
        self._stream: RemoteStream | None = None
        self._call: Call | None = None
        self._cancelled = False

    def join(
        self, consumer: str, session_number: int, round_number: int, claims: Mapping[int, int]
    ) -> tuple[int, int, list[int]]:
        """See `Connection.join`."""
        asked, self._consumer, self._session_number = self._clock.now(), consumer, session_number
        with asking():
            arguments = [consumer, own_name(), round_number, [*map(list, claims.items())], session_number]
            self._stream = self._client.stream(self._address, "join", arguments, within=self._within)
            fence, current, held = self._stream.next_batch(self._within)
            self._session_proof.prolong(asked)
            return int(fence), int(current), [*map(int, held)]

    def renew(self) -> None:
        """See `Connection.renew`."""
        asked = self._clock.now()
        with asking():
            assert self._stream
            if self._stream.next_batch(max(0.05, min(self._within, self.proof.remaining()))) is None:
                raise CoordinatorLost("The coordinator closed the session")
            self._session_proof.prolong(asked)

    def exchange(self, ended: FinishedItems, wanted: int) -> list[ItemAssignment] | None:
        """See `Connection.exchange`."""
        with asking():
            arguments = [self._consumer, [*map(list, ended)], wanted, self._session_number]
            within = None if wanted else min(self._within, LAST_WORD)
            call = Call(self._client, self._address, "exchange", arguments, within=within)
            if wanted:  # other calls do not block, and must not replace another thread's blocking `_call`
                self._call = call
                if self._cancelled:
                    call.cancel()
            answer = call.result()
            if answer is None:
                return None
            return [ItemAssignment(int(n), int(fence), bool(takeover), data) for n, fence, takeover, data in answer]

    def cancel(self) -> None:
        """See `Connection.cancel`."""
        self._cancelled = True
        if self._call:
            self._call.cancel()

    def close(self) -> None:
        """See `Connection.close`."""
        self.cancel()
        if self._stream:
            self._stream.close()


class LocalConnection:
    """A `Connection` to the coordinator in this process. Its items are valid for as long as the lease."""

    own = True

    def __init__(self, coordinator: Coordinator) -> None:
        self.proof: Proof = coordinator.lead
        self._coordinator, self._consumer, self._session_number = coordinator, "", 0
        self._session: Session | None = None
        self._cancelled = False

    def join(
        self, consumer: str, session_number: int, round_number: int, claims: Mapping[int, int]
    ) -> tuple[int, int, list[int]]:
        """See `Connection.join`."""
        self._consumer, self._session_number = consumer, session_number
        with asking():
            self._session, held = self._coordinator.join(consumer, own_name(), round_number, claims, session_number)
            return self._coordinator.lead.fence, self._coordinator.round, held

    def renew(self) -> None:
        """See `Connection.renew`."""
        with asking():
            self._coordinator.renew(self._consumer)

    def exchange(self, ended: FinishedItems, wanted: int) -> list[ItemAssignment] | None:
        """See `Connection.exchange`."""
        with asking():
            return self._coordinator.exchange(
                self._consumer, ended, wanted, self._session_number, lambda: self._cancelled
            )

    def cancel(self) -> None:
        """See `Connection.cancel`."""
        self._cancelled = True
        self._coordinator.wake()

    def close(self) -> None:
        """See `Connection.close`."""
        self.cancel()
        if self._session:
            self._coordinator.leave(self._consumer, self._session)
