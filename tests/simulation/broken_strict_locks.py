"""The breakages of rule 18, and of the memory that a process's locks share."""

import math
from collections.abc import Callable
from dataclasses import replace
from typing import Any

import election.candidate
import election.locks.recovery
from election.cell import LeaseCell
from election.lease import LeasePolicy
from election.locks.candidates import LockCandidate
from election.locks.memory import ViewMemory
from election.locks.rules import sharers
from election.record import Record, State
from election.rules import View, may_open
from tests.simulation.breakages import SHORT_SECONDS, Breakage
from tests.simulation.store import TTL
from tests.simulation.strict_locks import LOCK, STRICT_FAULTS, OpeningLink, StrictWorld
from tests.simulation.threads import world

Patch = tuple[Any, str, Any]

_record, _remember = LeaseCell.record, ViewMemory.remember


def shortens_wait(fraction: float, applies_to: Callable[[Record], object]) -> tuple[Patch, ...]:
    """Patch the rule, and the thread that sleeps until it holds, to wait only a `fraction` for some records."""

    def free_at(view: View, policy: LeasePolicy) -> float:
        if view.record and applies_to(view.record):
            return view.since + fraction * (view.free_at(policy) - view.since)
        return view.free_at(policy)

    def opens_early(view: View, policy: LeasePolicy, now: float) -> bool:
        return may_open(view, policy, math.inf) and now >= free_at(view, policy)

    return (
        (election.candidate, "may_open", opens_early),
        (election.locks.recovery, "_free_at", lambda candidate: free_at(candidate.view, candidate.policy)),
    )


def trusts_the_sleep(view: View, policy: LeasePolicy, now: float) -> bool:
    return may_open(view, policy, math.inf)


def opens_empty_cell(view: View, policy: LeasePolicy, now: float) -> bool:
    return view.record is None or may_open(view, policy, now)


def opened_cell_names_the_generation(self: LeaseCell, version: Any) -> str:
    return self.register.generation(version or (world().store.generation, 0))


def lands_on_any_version(self: OpeningLink, data: bytes, expected: Any) -> None:
    store = self.world.store
    if LOCK in store.cells and self.is_current(expected):
        store.swap(LOCK, data, store.cells[LOCK][1])


def opens_without_token(self: LeaseCell, fence: int, state: State, **fields: Any) -> Record:
    is_opening = self.id in world().openers  # type: ignore[attr-defined]
    return _record(self, 0 if is_opening else fence, state, **fields)


def one_memory_for_all(self: StrictWorld) -> ViewMemory:
    return vars(self).setdefault("memory", ViewMemory())  # type: ignore[no-any-return]


def earlier_time_of_any_record(self: View, other: View | None) -> View:
    return replace(self, since=min(self.since, other.since)) if other else self


def earlier_time_of_any_generation(self: View, other: View | None) -> View:
    if other and other.record and self.record and other.record.key == self.record.key:
        return replace(self, since=min(self.since, other.since))
    return self


def continues_over_any_vacant_record(self: LockCandidate, record: Record | None, version: Any) -> None:
    before = self.view
    election.candidate.Candidate._update_view(self, record, version)
    if before.is_vacant and self.view.is_vacant:
        self.view = replace(self.view, since=before.since)


def counts_from_the_request(self: ViewMemory, name: str, policy: LeasePolicy, view: View, *, won: bool) -> None:
    _remember(self, name, policy, replace(view, since=view.since - TTL / 2), won=won)


def breakage(rule: str, what: str, *patches: Patch, kinds: tuple[str, ...] = STRICT_FAULTS) -> Breakage:
    return Breakage(rule, what, patches, kinds, StrictWorld, 2 * SHORT_SECONDS)


HOLDER_FAULTS = ("cut", "pause")
LOSS_FAULTS = ("cut", "flush", "cut joiner")
ROLLBACK_FAULTS = ("rewind",)

CAUGHT = (
    breakage(
        "18",
        "a held record is opened after 0.6 of a lease",
        *shortens_wait(0.6, lambda record: record.state is State.HELD),
        kinds=HOLDER_FAULTS,
    ),
    breakage(
        "18",
        "the readers' record is opened once they seem dead",
        *shortens_wait(0.4, sharers),
        kinds=HOLDER_FAULTS,
    ),
    breakage(
        "18",
        "a vacant record is opened immediately",
        *shortens_wait(0.0, lambda record: record.state is State.VACANT and not record.foreign),
        kinds=LOSS_FAULTS,
    ),
    breakage(
        "18",
        "a restored record is opened immediately",
        *shortens_wait(0.0, lambda record: record.foreign),
        kinds=ROLLBACK_FAULTS,
    ),
    breakage(
        "18", "the thread opens whatever it finds after its sleep", (election.candidate, "may_open", trusts_the_sleep)
    ),
    breakage(
        "18",
        "an empty cell is opened",
        (election.candidate, "may_open", opens_empty_cell),
        (LeaseCell, "generation", opened_cell_names_the_generation),
        kinds=LOSS_FAULTS,
    ),
    breakage(
        "18",
        "a late opening replaces a newer version",
        (OpeningLink, "land_late", lands_on_any_version),
        kinds=("kill", "late opening"),
    ),
    breakage("18", "an opening drops the fencing token", (LeaseCell, "record", opens_without_token)),
    breakage(
        "memory",
        "processes with different clocks share it",
        (StrictWorld, "memory_of_new_process", one_memory_for_all),
    ),
    breakage(
        "memory",
        "the earlier time counts although the record has changed",
        (View, "with_earlier_sighting", earlier_time_of_any_record),
    ),
    breakage(
        "memory",
        "the earlier time counts although the generation has changed",
        (View, "with_earlier_sighting", earlier_time_of_any_generation),
        kinds=ROLLBACK_FAULTS,
    ),
    breakage(
        "memory",
        "a wait continues after a second loss of the record",
        (LockCandidate, "_update_view", continues_over_any_vacant_record),
        kinds=LOSS_FAULTS,
    ),
    breakage(
        "memory",
        "a wait counts from before the record was received",
        (ViewMemory, "remember", counts_from_the_request),
        kinds=HOLDER_FAULTS,
    ),
)
