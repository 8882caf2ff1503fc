"""A world where many threads of each process take locks, so that their requests are combined (rules 15 to 17).

The combiner, its sender and the recovery from a failed batch are the library's. `combining_link` makes batches fail,
land in part and land late. The threads also share a lease, proclaim, add orders, pass their deadlines and give up.
No gate makes them take turns, because safety must not depend on it. Additional invariants:

- A read never returns a version that was replaced before the call.
- `BatchFailed` never reaches the application.
- A plan never finds the note that it has just returned, which would make it skip that work.
- Unless the store fails or loses data, `proclaim` writes its note, and a release opens the record with its orders.
"""

import contextlib
import functools
import math
from collections import Counter
from collections.abc import Iterator
from typing import Any
from unittest.mock import patch

import election.cell
import election.locks.candidates
from election import Candidate, LeadershipLost, LeaseTerm, StoreUnavailable
from election.batching import BatchFailed
from election.locks.candidates import LockCandidate, SharedCandidate, SharedTerm
from election.record import Record, State, decode
from election.register import Cell, Swap
from election.request_queue import call_with_deadline
from election.retries import retrying
from election.rules import View
from tests.simulation.backups import BackupWorld
from tests.simulation.combining_link import CombiningLink
from tests.simulation.doorbell import simulated_sender
from tests.simulation.shared import SharedWorld
from tests.simulation.store import TTL
from tests.simulation.threads import Event, Process, Thread, Threading
from tests.simulation.world import Fault, InvariantViolation, World

CROWD_FAULTS = ("pause", "cut", "slow", "loss", "kill", "down", "restore", "cut joiner")
CROWD_FAULTS += ("cut settler", "lose successor", "outdate answer") * 3
"""The last three wait for the moment at which they do the most harm.

- `cut settler` partitions a process that is elected well after its takeover has landed.
- `lose successor` loses the record of a holder whose predecessor is still releasing.
- `outdate answer` loses all records while the answer to a question about data loss is on its way.
"""
READ_WRITE_LOCK = "side"
NEW_LOCK = "new"
LOCKS = ("a", "a", "b", "c", READ_WRITE_LOCK, READ_WRITE_LOCK, NEW_LOCK)
"""What each thread of a process takes. `NEW_LOCK` stands for a new name each time."""
BURST_INTERVAL_SECONDS = TTL / 8


class CrowdWorld(SharedWorld, BackupWorld):
    """Each process has a thread for each of `LOCKS`, beside its worker."""

    link = CombiningLink

    def __init__(self, *args: Any, **options: Any) -> None:
        super().__init__(*args, **options)
        self.seen = Counter[str]()
        """How often each situation that this world is meant to reach has occurred."""
        self._armed = Counter[str]()
        self._releasing: dict[tuple[str, Any], int] = {}
        """The fencing token of each term that is resigning, by its name and last version."""

    @contextlib.contextmanager
    def _patched(self) -> Iterator[None]:
        seeded = functools.partial(retrying, rng=self.jitter.random)
        with (
            super()._patched(),
            simulated_sender(),
            patch.multiple(election.locks.candidates, threading=Threading(), retrying=seeded),
        ):
            yield

    # The application.

    def hold(self, candidate: Candidate) -> None:
        for name in LOCKS:
            Thread(self._lock_forever, (candidate, name)).start()

    def _lock_forever(self, template: Candidate, lock: str) -> None:
        options = {"clock": template._clock, "renew_with": template._renew_with, "rng": template._rng}
        while True:
            name = f"{lock} {next(self.sequence)}" if lock == NEW_LOCK else lock
            kind = LockCandidate
            if lock == READ_WRITE_LOCK:
                Event().wait(self.rng.uniform(0, 3) * TTL)  # or the readers would never all leave
                kind = self.rng.choice([SharedCandidate, SharedCandidate, SharedCandidate, LockCandidate])
            term = self._acquire(kind(template._register, name, template.policy, **options))
            if term:
                self._use(term)

    def _wait_for_burst(self) -> None:
        """Wait until the other threads of this process act too."""
        phase = (self.now + self.current_process().offset) % BURST_INTERVAL_SECONDS
        Event().wait(BURST_INTERVAL_SECONDS - phase)

    def _acquire(self, candidate: LockCandidate) -> LeaseTerm | None:
        """Poll until the lock is taken. After an error, perhaps give up."""
        while True:
            self._wait_for_burst()
            deadline = self.current_process().local() + self.rng.choice([0.005, 0.1, math.inf, math.inf])
            plan = functools.partial(self._plan, candidate, next(self.sequence))
            try:
                if term := call_with_deadline(deadline, candidate.attempt, plan):
                    return term
            except StoreUnavailable as exc:
                self._verify_own_error(exc)
                if self.rng.random() < 0.5:
                    candidate.withdraw_in_background()
                    return None

    def _plan(self, candidate: LockCandidate, work: int, view: View) -> dict[str, int]:
        """Claim a piece of work, as a worker claims a tick."""
        if isinstance(candidate, SharedCandidate):
            return {}
        if view.record and view.record.note.get("work") == work:
            self._fail(f"a plan for {candidate.name} found its own work already claimed")
        return {"work": work}

    def _use(self, term: LeaseTerm) -> None:
        losses = self.store.losses
        term.lost.wait(self.rng.choice([0.0, 0.0, 0.2, 1.0]) * self.rng.random() * TTL)
        if self.now < self.current_process().cut_until:
            term.lost.wait()  # a deadline that is too late shows only if the term reaches it
        self._wait_for_burst()
        if isinstance(term, SharedTerm):
            term.resign()
            return
        if self.rng.random() < 0.3:
            self._proclaim(term)
        self._release(term, losses)

    def _proclaim(self, term: LeaseTerm) -> None:
        note = {"outcome": term.fence}
        try:
            term.proclaim(note)
        except (StoreUnavailable, LeadershipLost) as exc:
            self._verify_own_error(exc)
            return
        record = self._held_record(term)
        if record and record.note != note:
            self._fail(f"proclaim did not write its note to {term.name}")

    def _release(self, term: LeaseTerm, losses_at_start: int) -> None:
        term.add_order("from", term.fence)
        was_valid = term.valid
        lease = term._lease
        key = term.name, lease.version
        self._releasing[key] = term.fence
        responded = term.resign()
        del self._releasing[key]
        is_in_time = was_valid and self.current_process().local() < lease.deadline
        if responded and is_in_time and self.store.losses == losses_at_start and self._held_record(term):
            self._fail(f"a release left {term.name} held")

    # Faults.

    def inject(self, fault: Fault) -> None:
        self._armed[fault.kind] += 1
        super().inject(fault)

    def _strikes(self, kind: str) -> bool:
        """Return whether such a fault is waiting for its moment, and use it up."""
        if not self._armed[kind]:
            return False
        self._armed[kind] -= 1
        self.seen[kind] += 1
        self.quiet_since = max(self.quiet_since, self.now + TTL)
        return True

    def claim(self, process: Process, term: LeaseTerm) -> None:
        super().claim(process, term)
        seconds_since_takeover = (election.cell.wall_ms() - term._record.at_ms) / 1000
        is_contended = term.name in LOCKS
        if is_contended and seconds_since_takeover > TTL / 3 and self._strikes("cut settler"):
            process.cut_until = self.now + TTL
        if any(name == term.name for name, _version in self._releasing) and self._strikes("lose successor"):
            process.cut_until = self.now + TTL  # or it would restore its record
            self._lose(term.name)

    def outdate_answer(self) -> bool:
        """Called when the store has answered a question about data loss. Return whether it has now lost everything."""
        has_remembered = not self.store.lossy and self.now - self.store.started > 2 * TTL
        if not has_remembered or not self._strikes("outdate answer"):
            return False
        self._lose(*self.store.cells)
        for process in self.processes:
            if process is not self.current_process():  # or the holders would restore their records
                process.cut_until = max(process.cut_until, self.now + TTL / 3)
        return True

    def _lose(self, *names: str) -> None:
        """Lose cells. Like Redis, the store remembers again once it has lost nothing for a lease."""
        for name in names:
            self.store.cells.pop(name, None)
        self.store.losses += 1
        self.store.started = self.now
        self.store.lossy = False

    # The verifier.

    def expect_no_loss(self) -> None:
        """Do not check that terms survive a loss: batches fail all the time, so no loss is the only fault."""

    def verify_fresh(self, at_call: Cell | None, answer: Cell | None) -> None:
        """Check a read's answer against the cell as it was when the caller asked."""
        if at_call and answer:
            is_same_generation = answer.version[0] == at_call.version[0]
            if is_same_generation and answer.version < at_call.version:
                self._fail("a read returned a version that was replaced before the call")

    def verify_orders(self, landed: Swap) -> None:
        """Check that a release has the term's order, unless another write came between."""
        fence = self._releasing.get((landed.name, landed.expected))
        if fence is not None:
            record = decode(landed.name, landed.data)
            if record.state is State.OPEN and record.orders.get("from") != fence:
                self._fail(f"the release of {landed.name} dropped an order")

    def _verify_own_error(self, error: Exception) -> None:
        if isinstance(error, BatchFailed):
            self._fail("the failure of a batch reached the application")

    def _held_record(self, term: LeaseTerm) -> Record | None:
        """Return the record in the store, if it says that this term holds the lease."""
        if term.name not in self.store.cells:
            return None
        data, _counter = self.store.cells[term.name]
        record = decode(term.name, data).found_in(self.store.generation)
        return record if (record.state, record.fence) == (State.HELD, term.fence) else None

    def _fail(self, what: str) -> None:
        """End the run after this step. An exception would not, because the sender catches them all."""
        self.violation = InvariantViolation(f"{what}, at {self.now:.3f}")


SIMULATIONS: list[tuple[str, tuple[str, ...], type[World]]] = [("locks in many threads", CROWD_FAULTS, CrowdWorld)]
