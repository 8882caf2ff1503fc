"""Deliberately broken versions of the item-sharing rules, numbered as in `politics.sharing`."""

from collections.abc import Sequence
from dataclasses import replace
from typing import Any

import politics.sharing.item_term
from politics.sharing.agenda import ItemAgenda
from politics.sharing.assignment_table import AssignmentTable
from politics.sharing.connections import LocalConnection
from politics.sharing.consumer import Connection, Consumer
from politics.sharing.coordinator import Coordinator, SessionStream
from politics.sharing.item_term import ItemTerm, SessionLease
from politics.worker.agenda import Assignment
from tests.simulation.batches import BatchWorld
from tests.simulation.breakages import LONG_SECONDS, SHORT_SECONDS, Breakage
from tests.simulation.network import NETWORK_FAULTS
from tests.simulation.sharing import SharingWorld
from tests.simulation.store import TTL

_table_init, _with_items, _local_init = AssignmentTable.__init__, ItemAgenda._with_items, LocalConnection.__init__
_next_item = Consumer._next_local_item


def nothing_in_doubt(self: AssignmentTable, *args: Any, **more: Any) -> None:
    _table_init(self, *args, **more)
    self._claim_deadline = 0.0


def renew_without_a_lease(self: Coordinator, consumer: str) -> None:
    with self._lock:
        self._table.renew(consumer, self._clock.now())


def extend_from_response_time(self: SessionLease, asked: float) -> None:
    self._until = self._clock.now() + self._seconds


def leave_on_any_disconnect(self: SessionStream) -> None:
    if self._session:
        self._coordinator.leave(self._consumer, self._session)


def leave_unconfirmed_session(self: SessionStream) -> None:
    if self.left and self._session:
        self._coordinator.leave(self._consumer, self._session)


def accept_any_session(self: Coordinator, consumer: str, _number: int) -> None:
    if consumer not in self._table.sessions:
        raise LookupError


def skip_recording(self: Coordinator, change: int) -> None:
    return None


def ignore_lost_record(self: ItemAgenda, inner: Assignment, *, lost: bool) -> Assignment:
    return _with_items(self, replace(inner, takeover=inner.takeover and not lost), lost=False)


def outlives_its_lease(self: LocalConnection, coordinator: Coordinator) -> None:
    _local_init(self, coordinator)
    self.proof = proof = SessionLease(coordinator._clock, 20 * TTL)
    proof.extend(coordinator._clock.now())


def report_results_of_any_round(self: Consumer) -> tuple[ItemTerm | None, Connection | None, list[ItemTerm]]:
    for item in self._items.values():
        item.round = self._round if item.outcome else item.round
    return _next_item(self)


def sharing_breakage(
    rule: int,
    what: str,
    *patches: tuple[Any, str, Any],
    kinds: Sequence[str] = NETWORK_FAULTS,
    seconds: float = LONG_SECONDS,
    world: type[SharingWorld] = SharingWorld,
) -> Breakage:
    """Return a breakage that a `SharingWorld` detects."""
    return Breakage(f"sharing {rule}", what, patches, tuple(kinds), world, seconds)


PAIR_CUT_FAULTS = ("cut pair", "cut pair", "cut")
DELAY_FAULTS = ("slow", "isolate", *["late renewal"] * 6)
RESET_FAULTS = ("slow", "slow", "reset", "reset", "reset")
DATA_LOSS_FAULTS = ("flush", "kill", "kill", "restart")

CAUGHT = (
    sharing_breakage(
        4,
        "a new leader immediately assigns in-doubt items",
        (AssignmentTable, "__init__", nothing_in_doubt),
    ),
    sharing_breakage(
        2,
        "a coordinator renews sessions after its lease has ended",
        (Coordinator, "renew", renew_without_a_lease),
        kinds=PAIR_CUT_FAULTS,
        seconds=SHORT_SECONDS,
    ),
    sharing_breakage(
        1,
        "a consumer times its session from the response",
        (SessionLease, "extend", extend_from_response_time),
        (politics.sharing.item_term, "SESSION_LEASES", 1.0),  # so that a response can be late enough
        kinds=DELAY_FAULTS,
        seconds=30.0,
    ),
    sharing_breakage(
        6, "a connection that breaks ends its session", (SessionStream, "cancel", leave_on_any_disconnect)
    ),
    sharing_breakage(3, "an item is assigned before it is recorded", (Coordinator, "_record", skip_recording)),
    sharing_breakage(
        4,
        "items in a lost record count as never assigned",
        (ItemAgenda, "_with_items", ignore_lost_record),
        kinds=DATA_LOSS_FAULTS,
        seconds=SHORT_SECONDS,
    ),
    sharing_breakage(
        5,
        "the leader's own items outlive its lease",
        (LocalConnection, "__init__", outlives_its_lease),
        kinds=PAIR_CUT_FAULTS,
        seconds=SHORT_SECONDS,
    ),
    sharing_breakage(
        7,
        "the results of one slot count in the next",
        (Consumer, "_next_local_item", report_results_of_any_round),
        kinds=("isolate",),
        seconds=30.0,
        world=BatchWorld,
    ),
    sharing_breakage(
        7,
        "a request from an earlier session is accepted in a later one",
        (Coordinator, "_check_session", accept_any_session),
        kinds=("isolate",),
        world=BatchWorld,
    ),
)

NEVER_CAUGHT = (
    # The rule protects a consumer that times out on the join response while it still holds an item from an earlier
    # session. It is also needed if consumers leave their sessions because of stale information.
    sharing_breakage(
        6,
        "a consumer ends a session that it never confirmed",
        (SessionStream, "cancel", leave_unconfirmed_session),
        kinds=RESET_FAULTS,
    ),
)
