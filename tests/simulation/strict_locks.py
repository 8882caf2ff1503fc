"""A world whose locks give up early, and leave their waits to the process (rule 18).

Every request makes a new candidate, which polls a few times at most. The `ViewMemory` that it continues from is the
library's, and so is the `Recovery` thread to which a strict request hands its wait. Strict and ordinary writers share
one lock with readers, on a store that has a witness, loses data and restores backups. Additional invariants:

- No term is valid when the swap that opens its lease lands.
- That swap does not lower the fencing token.
"""

import contextlib
import functools
from collections import Counter
from collections.abc import Iterator
from types import SimpleNamespace
from typing import Any
from unittest.mock import patch

import election.locks.recovery
from election import Candidate, LeaseTerm, StoreUnavailable
from election.locks.candidates import LockCandidate, SharedCandidate
from election.locks.memory import ViewMemory
from election.locks.recovery import Recovery
from election.locks.rules import sharers
from election.record import Record, State, decode
from tests.simulation.shared import SharedWorld
from tests.simulation.store import TTL
from tests.simulation.threads import Event, Lock, Process, SimClock, Thread
from tests.simulation.witness import WitnessLink, WitnessWorld
from tests.simulation.world import LEADER, Fault, InvariantViolation, Worker, World

LOCK = "side"
STRICT_FAULTS = ("pause", "slow", "loss", "down", "duplicate", "flush", "evict", "restart", "cut joiner")
STRICT_FAULTS += ("kill", "kill", "cut", "restore", "late opening", "rewind") * 2
"""`LEADER` is the lock's holder, and two faults wait for their moment:

- `late opening` holds up the next swap that opens a lease, for up to nine leases.
- `rewind` takes a backup when a request is next refused. It later restores that, and partitions the lock's holders.
"""
REQUEST_THREADS = 2


class OpeningLink(WitnessLink):
    """A connection on which the swap that opens a lease may time out, and reach the store long afterwards."""

    world: "StrictWorld"

    def swap(self, name: str, data: bytes, expected: Any) -> Any:
        world = self.world
        is_opening = name == LOCK and decode(name, data).holder in world.openers
        if not (is_opening and world.opening_delays):
            return super().swap(name, data, expected)
        world.seen["late opening"] += 1
        world.after(world.opening_delays.pop(), self.land_late, data, expected)
        raise StoreUnavailable("simulated: the swap is held up")

    def land_late(self, data: bytes, expected: Any) -> None:
        store = self.world.store
        if self.is_current(expected):
            store.swap(LOCK, data, expected[1])

    def is_current(self, version: Any) -> bool:
        """Return whether a version is of the store's current generation."""
        return self.world.comparable(version[0], self.world.store.generation)


class StrictWorld(SharedWorld, WitnessWorld):
    """Each process serves requests for one lock in two threads, beside its worker."""

    link = OpeningLink

    def __init__(self, *args: Any, **options: Any) -> None:
        super().__init__(*args, **options)
        self.seen = Counter[str]()
        """How often each situation that this world is meant to reach has occurred."""
        self.openers: set[str] = set()
        """The IDs of the candidates that were handed to a `Recovery`."""
        self.opening_delays: list[float] = []
        self.rewind_delays: list[float] = []
        self.store.landed = self._verify_opening

    @contextlib.contextmanager
    def _patched(self) -> Iterator[None]:
        recovery = election.locks.recovery
        with (
            super()._patched(),
            patch.object(recovery, "SystemClock", lambda: SimClock(self.current_process())),
            patch.object(recovery, "threading", SimpleNamespace(Event=Event, RLock=Lock)),
        ):
            yield

    # The application.

    def memory_of_new_process(self) -> ViewMemory:
        return ViewMemory()

    def hold(self, candidate: Candidate) -> None:
        memory = self.memory_of_new_process()
        recovery = Recovery()
        for _ in range(REQUEST_THREADS):
            Thread(self._serve, (candidate, memory, recovery)).start()

    def _serve(self, template: Candidate, memory: ViewMemory, recovery: Recovery) -> None:
        options = {"clock": template._clock, "renew_with": template._renew_with, "rng": template._rng}
        arguments = (template._register, LOCK, template.policy)
        new_writer = functools.partial(LockCandidate, *arguments, **options)
        new_reader = functools.partial(SharedCandidate, *arguments, **options)
        while True:
            Event().wait(self.rng.choice([0.5, 4.0, 12.0]) * self.rng.random() * TTL)
            kind = self.rng.choice(["reader", "ordinary", "strict"])
            candidate = new_reader() if kind == "reader" else new_writer()
            term = self._acquire(candidate, memory)
            if term:
                term.lost.wait(self.rng.choice([0.1, 1.0, 3.0]) * self.rng.random() * TTL)
                term.resign()
            elif kind == "strict" and candidate.doubt():
                successor = new_writer()
                successor.view = candidate.view.after_trying(None)
                self.openers.add(successor.id)
                recovery.add(successor)

    def _acquire(self, candidate: LockCandidate, memory: ViewMemory) -> LeaseTerm | None:
        """Poll for less than a lease, so that no request can wait out a record by itself."""
        candidate.recall(memory)
        recalled = candidate.view
        started = self.current_process().local()

        def plan(view: Any) -> dict[str, Any]:
            has_expired = view.record and view.record.state is not State.OPEN and view.since < started - TTL
            self.seen["continued wait"] += bool(has_expired and view.since == recalled.since)
            return {}

        term = None
        with contextlib.suppress(StoreUnavailable):
            for _ in range(self.rng.choice([1, 1, 3])):
                if term := candidate.attempt(plan):
                    break
                Event().wait(self.poll)
        candidate.remember(memory)
        if not term and self.rewind_delays:
            self.after(self.rewind_delays.pop(), self._rewind, dict(self.store.cells))
        return term

    # Faults.

    def fault_target(self, fault: Fault) -> tuple[Process, Worker]:
        if fault.who == LEADER:
            holders = [process for process, _term in self._valid_terms()]
            for process, worker in self.workers:
                if process in holders:
                    return process, worker
        return super().fault_target(fault)

    def inject(self, fault: Fault) -> None:
        if fault.kind == "late opening":
            self.opening_delays.append(3 * fault.seconds)
        if fault.kind == "rewind":
            self.rewind_delays.append(fault.seconds)
        super().inject(fault)

    def _rewind(self, cells: dict[str, tuple[bytes, int]]) -> None:
        for process, _term in self._valid_terms():
            process.cut_until = max(process.cut_until, self.now + TTL)  # or it would restore its record
        self._start_generation(cells)
        self.quiet_since = max(self.quiet_since, self.now + TTL)

    def _start_generation(self, cells: dict[str, tuple[bytes, int]]) -> None:
        self.restores += 1
        self.store.restore(cells, f"g{self.restores}", self.now)

    def lose_cells(self, fault: Fault) -> None:
        """On a store with generations, a restart begins a new one, because its versions start again."""
        if fault.kind == "restart":
            self._start_generation({})
        else:
            super().lose_cells(fault)

    # The verifier.

    def _valid_terms(self) -> list[tuple[Process, LeaseTerm]]:
        return [(process, term) for process, term in self.claims if term.name == LOCK and self.valid(process, term)]

    def _verify_opening(self, name: str, before: bytes | None, data: bytes) -> None:
        if name != LOCK or (opened := decode(name, data)).holder not in self.openers:
            return
        for process, term in self._valid_terms():
            self._fail(f"the lease was opened under {process.pid} (fence {term.fence})")
        if before is not None:
            replaced = decode(name, before)
            self.seen[f"opened {self._kind_of(replaced, opened.store)}"] += 1
            if opened.fence < replaced.fence:
                self._fail(f"an opening lowered the fencing token from {replaced.fence} to {opened.fence}")

    def _kind_of(self, record: Record, generation: str) -> str:
        if record.store and record.store != generation:
            return "restored"
        return "shared" if sharers(record) else str(record.state)

    def _fail(self, what: str) -> None:
        self.violation = InvariantViolation(f"{what}, at {self.now:.3f}")


SIMULATIONS: list[tuple[str, tuple[str, ...], type[World]]] = [("locks that give up early", STRICT_FAULTS, StrictWorld)]
