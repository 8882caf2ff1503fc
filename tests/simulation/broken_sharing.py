"""Each rule by which items are shared, broken on purpose. The rules are numbered as in `politics.sharing`."""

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
from tests.simulation.breakages import LONG, SHORT, Breakage
from tests.simulation.network import NETWORK
from tests.simulation.sharing import SharingWorld
from tests.simulation.store import TTL

_init, _with_items, _own = AssignmentTable.__init__, ItemAgenda._with_items, LocalConnection.__init__
_look = Consumer._next_local_item


def nothing_in_doubt(self: AssignmentTable, *args: Any, **more: Any) -> None:
    _init(self, *args, **more)
    self._claim_deadline = 0.0


def renewed_by_anybody(self: Coordinator, consumer: str) -> None:
    with self._lock:
        self._table.renew(consumer, self._clock.now())


def from_the_answer(self: SessionLease, asked: float) -> None:
    self._until = self._clock.now() + self._seconds


def any_end_is_leaving(self: SessionStream) -> None:
    if self._session:
        self._coordinator.leave(self._consumer, self._session)


def never_knew(self: SessionStream) -> None:
    if self.left and self._session:
        self._coordinator.leave(self._consumer, self._session)


def in_any_session(self: Coordinator, consumer: str, _number: int) -> None:
    if consumer not in self._table.sessions:
        raise LookupError


def not_written(self: Coordinator, change: int) -> None:
    return None


def forgets_what_was_lost(self: ItemAgenda, inner: Assignment, *, lost: bool) -> Assignment:
    return _with_items(self, replace(inner, takeover=inner.takeover and not lost), lost=False)


def outlives_its_lease(self: LocalConnection, coordinator: Coordinator) -> None:
    _own(self, coordinator)
    self.proof = proof = SessionLease(coordinator._clock, 20 * TTL)
    proof.extend(coordinator._clock.now())


def of_any_round(self: Consumer) -> tuple[ItemTerm | None, Connection | None, list[ItemTerm]]:
    for item in self._items.values():
        item.round = self._round if item.outcome else item.round
    return _look(self)


def of_sharing(
    rule: int,
    what: str,
    within: int,
    *patches: tuple[Any, str, Any],
    first: int = 0,
    kinds: Sequence[str] = NETWORK,
    seconds: float = LONG,
    world: type[SharingWorld] = SharingWorld,
) -> Breakage:
    """A breakage that a world with buckets shows."""
    return Breakage(f"sharing {rule}", what, within, patches, tuple(kinds), first, world, seconds)


EXILES = ("exile", "exile", "cut")
SLOW = ("slow", "part")
RESETS = ("slow", "slow", "reset", "reset", "reset")
LOSSES = ("flush", "kill", "kill", "restart")

CAUGHT = (
    of_sharing(
        4,
        "a new leader assigns at once what is in doubt",
        20_000,
        (AssignmentTable, "__init__", nothing_in_doubt),
        first=7,
    ),
    of_sharing(
        2,
        "a coordinator prolongs sessions after its lease",
        20_000,
        (Coordinator, "renew", renewed_by_anybody),
        first=32,
        kinds=EXILES,
        seconds=SHORT,
    ),
    of_sharing(
        1,
        "a consumer counts its session from the answer",
        20_000,
        (SessionLease, "extend", from_the_answer),
        (politics.sharing.item_term, "SESSION_LEASES", 1.0),  # so that an answer can be late enough
        first=511,
        kinds=SLOW,
        seconds=30.0,
    ),
    of_sharing(6, "a connection that breaks ends its session", 20_000, (SessionStream, "cancel", any_end_is_leaving)),
    of_sharing(
        3, "an item is assigned before the record says so", 20_000, (Coordinator, "_record", not_written), first=19
    ),
    of_sharing(
        4,
        "what a lost record knew of counts as never assigned",
        20_000,
        (ItemAgenda, "_with_items", forgets_what_was_lost),
        first=34,
        kinds=LOSSES,
        seconds=SHORT,
    ),
    of_sharing(
        5,
        "what the leader itself works on outlives its lease",
        20_000,
        (LocalConnection, "__init__", outlives_its_lease),
        first=3,
        kinds=EXILES,
        seconds=SHORT,
    ),
    of_sharing(
        7,
        "the results of one slot count in the next",
        20_000,
        (Consumer, "_next_local_item", of_any_round),
        first=37,
        kinds=("part",),
        seconds=30.0,
        world=BatchWorld,
    ),
    of_sharing(
        7,
        "what was asked in an earlier session counts in a later one",
        10_000,
        (Coordinator, "_check_session", in_any_session),
        first=117,
        kinds=("part",),
        world=BatchWorld,
    ),
)

NEVER_CAUGHT = (
    # We keep the rule for a consumer that gives up a connection on which the answer is late, and still has an item from
    # its earlier session. It is needed too if consumers leave their sessions on old news.
    of_sharing(
        6, "a consumer ends a session that it never knew of", 0, (SessionStream, "cancel", never_knew), kinds=RESETS
    ),
)
