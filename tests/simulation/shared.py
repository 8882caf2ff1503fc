"""A world where each process's second lease is a readers-writer lock."""

import contextlib
import functools
import itertools
from collections.abc import Iterator
from typing import Any
from unittest.mock import patch

import election.cell
import election.locks.candidates
from election import Candidate, LeaseTerm
from election.locks import rules
from election.locks.candidates import LockCandidate, SharedCandidate, SharedCell, SharedTerm
from election.record import Record, State
from election.retries import retrying
from tests.simulation.breakages import Breakage
from tests.simulation.store import TTL
from tests.simulation.threads import Process, Threading
from tests.simulation.world import STANDARD_FAULTS, Fault, World

SHARED_LEASE_FAULTS = (*STANDARD_FAULTS, "cut joiner", "cut joiner", "cut joiner")
"""The standard faults, plus `cut joiner`: partition the next process that joins the lease, and lose the record."""


class SharedWorld(World):
    """Readers and writers of one lock, in processes that also compete for the job."""

    def __init__(self, *args: Any, **more: Any) -> None:
        super().__init__(*args, **more)
        self.reads = self.joins = self.writes = 0
        self.joiner_cuts: list[float] = []

    @contextlib.contextmanager
    def _patched(self) -> Iterator[None]:
        with super()._patched(), contextlib.ExitStack() as stack:
            stack.enter_context(patch.object(election.cell, "threading", Threading()))
            seeded = functools.partial(retrying, rng=self.jitter.random)
            stack.enter_context(patch.object(election.cell, "retrying", seeded))
            stack.enter_context(patch.object(election.locks.candidates, "wall_ms", election.cell.wall_ms))
            yield

    def hold(self, candidate: Candidate) -> None:
        """Repeatedly hold the lock for a random time, as a reader or a writer."""
        while True:
            kind = SharedCandidate if self.rng.random() < 0.7 else LockCandidate
            more = {"renew_with": candidate._renew_with, "rng": candidate._rng}
            term = kind(candidate._register, "side", candidate.policy, clock=candidate._clock, **more).campaign()
            term.lost.wait(self.rng.choice([0.1, 1.0, 3.0]) * self.rng.random() * TTL)
            term.resign()

    def inject(self, fault: Fault) -> None:
        if fault.kind == "cut joiner":
            self.joiner_cuts.append(fault.seconds)
        super().inject(fault)

    def claim(self, process: Process, term: LeaseTerm) -> None:
        """Record a new term. A process that joins a shared lease gets the same fencing token as the other holders."""
        if term.name == "side":
            shares = isinstance(term, SharedTerm)
            self.reads, self.writes = self.reads + shares, self.writes + (not shares)
            if shares and term.fence == self.highest_fence.get("side"):
                self.joins += 1
                self.claims.append((process, term))
                if self.joiner_cuts:
                    process.cut_until = self.now + self.joiner_cuts.pop()
                    self.quiet_since = max(self.quiet_since, process.cut_until)
                    self.store.cells.pop("side", None)
                    self.store.losses, self.store.lossy = self.store.losses + 1, True
                return
        super().claim(process, term)

    def verify_exclusive(self, valid: list[tuple[Process, LeaseTerm]]) -> None:
        """Check mutual exclusion. The terms of one shared lease have the same fencing token and count as one."""
        shared = {term.fence: each for each in valid for term in [each[1]] if isinstance(term, SharedTerm)}
        super().verify_exclusive([each for each in valid if not isinstance(each[1], SharedTerm)] + [*shared.values()])


_sharers, _init, _after_reading = rules.sharers, SharedCell.__init__, rules.after_reading


def any_holder_shares(record: Record | None) -> frozenset[str]:
    return _sharers(record) or frozenset({"x"} if record and record.state is State.HELD else ())


def always_open(_others: frozenset[str]) -> State:
    return State.OPEN


def numbers_repeat(self: SharedCell, *args: Any) -> None:
    _init(self, *args)
    self._writes = itertools.count(1)


def loss_is_forgotten(others: frozenset[str], me: str, found: Record | None) -> frozenset[str]:
    return others if found is None or found.state is State.VACANT else _after_reading(others, me, found)


_shared_lease = election.locks.candidates


def breakage(what: str, place: Any, name: str, replacement: Any) -> Breakage:
    return Breakage("13", what, ((place, name, replacement),), SHARED_LEASE_FAULTS, SharedWorld)


CAUGHT = (
    breakage("a reader joins an exclusive holder", _shared_lease, "sharers", any_holder_shares),
    breakage("a departing reader releases the lease for all readers", _shared_lease, "after_leaving", always_open),
    breakage("a reader's write drops the other readers", _shared_lease, "with_me", lambda _others, me: {me}),
    breakage("readers reuse sequence numbers", SharedCell, "__init__", numbers_repeat),
    breakage(
        "a reader restores a lost record without noting that others may have joined",
        _shared_lease,
        "after_reading",
        loss_is_forgotten,
    ),
)
