"""A world whose store rolls back to an earlier state under a new generation, and the breakages of rule 12.

A rollback restores all cells and the version counter, and closes all connections. Clients notice before or after their
next request. This models a restored backup, a promoted replica and a copied file, which differ only in age. The latest
backup is up to three leases old, and any of the last five may be restored. A rollback alone never ends a term.
"""

from collections.abc import Sequence
from typing import Any

import election.candidate
import election.rules
import election.term
from election.record import Record, State
from election.rules import Adopt, Lost, View
from tests.simulation.breakages import SHORT_SECONDS, Breakage
from tests.simulation.store import TTL, Link, Store, Tag
from tests.simulation.threads import Event
from tests.simulation.world import Fault, World, decode_or_none

OTHER_FAULTS = ("pause", "pause", "cut", "slow", "loss", "kill", "fork", "resign", "stop", "down", "duplicate", "evict")
RESTORE_FAULTS = (*["restore"] * 6, *OTHER_FAULTS)
BACKUPS_KEPT = 5


class BackupWorld(World):
    """A world whose store may roll back to any recent backup."""

    def __init__(self, *args: Any, **options: Any) -> None:
        super().__init__(*args, **options)
        self.backups: list[dict[str, tuple[bytes, int]]] = []
        self.restores = 0
        for store in self.stores:
            store.generation = "g0"

    def inject(self, fault: Fault) -> None:
        """Handle `restore`: take a backup now and restore one later."""
        if fault.kind != "restore":
            return super().inject(fault)
        self.fault_count += 1
        self.backups = [*self.backups[1 - BACKUPS_KEPT :], dict(self.store.cells)]
        self.after(fault.seconds, self.restore)
        return None

    def lose_cells(self, fault: Fault) -> None:
        """Keep the version counter in a restart, because no store reuses a version within a generation (A1)."""
        versions = self.store.cas
        super().lose_cells(fault)
        self.store.cas = versions

    def restore(self) -> None:
        """Restore a random backup. The latest is twice as likely as the others."""
        self.expect_no_loss()
        self.restores += 1
        cells = self.rng.choice([self.backups[-1], *self.backups])
        self.store.restore(cells, f"g{self.restores}", self.now)
        self.quiet_since = max(self.quiet_since, self.now)


class StallingLink(Link):
    """Stalls some takeovers of an open record, until a restore has reused the version that they name."""

    def swap(self, name: str, data: bytes, expected: tuple[Tag, int] | None) -> tuple[Tag, int] | None:
        stored, _version = self.store.cells.get(name, (b"", 0))
        record = decode_or_none(stored)
        is_open = record is not None and record.state is State.OPEN
        if expected and is_open and self.world.rng.random() < 0.3:
            Event().wait(TTL / 2)  # long enough for another candidate to take the lease
            self.world.restore_with_version(name, expected[1])
            self.close()
        return super().swap(name, data, expected)


class ReusedVersionWorld(BackupWorld):
    """A world in which a new generation often gives a cell a version number that a candidate has read before."""

    link = StallingLink

    def restore_with_version(self, name: str, version: int) -> None:
        """Restore the current cells, of which one gets this version number."""
        cells = dict(self.store.cells)
        cells[name] = (cells[name][0], version)
        self.restores += 1
        self.store.restore(cells, f"g{self.restores}", self.now)
        self.quiet_since = max(self.quiet_since, self.now)


_see, _next_step, _reconcile = View.see, election.rules.next_step, election.rules.reconcile
_restore = Store.restore


def trusts_any_generation(self: Record, generation: str) -> Record:
    return self


def wait_ignores_generation(self: View, record: Any, version: Any, received: float, generation: str = "") -> View:
    return _see(self, record, version, received)


def same_generation(self: Store, cells: Any, generation: str, now: float) -> None:
    _restore(self, cells, self.generation, now)


def keeps_uptime_after_rollback(self: Store, cells: Any, generation: str, now: float) -> None:
    started = self.started
    _restore(self, cells, generation, now)
    self.started = started


def foreign_takeover_is_adopted(view: View, me: str, policy: Any, now: float, *rest: Any) -> Any:
    record = view.record
    own = record and record.foreign and view.attempt and (record.holder, record.seq) == (me, view.attempt[0])
    if own and view.attempt and now < view.attempt[1] + policy.trusted:
        return Adopt(view.attempt[1])
    return _next_step(view, me, policy, now, *rest)


def yields_to_restored_record(lease: Any, found: Any, now: float) -> Any:
    verdict = _reconcile(lease, found, now)
    return Lost("restored from a backup") if found and found.foreign and not isinstance(verdict, Lost) else verdict


_step, _term = election.candidate, election.term


def breakage(what: str, *patches: tuple[Any, str, Any], kinds: Sequence[str] = RESTORE_FAULTS) -> Breakage:
    return Breakage("12", what, patches, tuple(kinds), BackupWorld)


CAUGHT = (
    breakage("a record from another generation is trusted", (Record, "found_in", trusts_any_generation)),
    breakage("the wait continues across generations", (View, "see", wait_ignores_generation)),
    Breakage(
        "12",
        "a version from an earlier generation is accepted",
        ((World, "comparable", lambda self, then, now: True),),
        kinds=("resign", "stop"),
        world=ReusedVersionWorld,
        seconds=SHORT_SECONDS,
    ),
    breakage("the store rolls back without a new generation", (Store, "restore", same_generation)),
    breakage(
        "the store reports no data loss for longer than its generation has existed",
        (Store, "restore", keeps_uptime_after_rollback),
        kinds=("restore", "flush", "pause", "cut"),
    ),
    breakage(
        "a holder yields to a record from another generation",
        (_term, "reconcile", yields_to_restored_record),
    ),
)
NEVER_CAUGHT = (
    # Not needed for safety: no other candidate may take the lease before this one's deadline, which counts from before
    # it sent the takeover. The rule is kept so that leadership never rests on restored data.
    breakage("a candidate adopts its own restored takeover", (_step, "next_step", foreign_takeover_is_adopted)),
)
