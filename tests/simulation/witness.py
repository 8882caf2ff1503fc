"""A world of locks on a store with a fingerprint, and the breakages of the witness.

The store is flushed, evicts cells and is restored from backups, which include the witness. Each process also takes two
locks with different lease durations, and releases them soon, so that backups often hold open records. Half of the
processes have another name for each generation, as while `replicas=` is rolled out on Redis.
"""

import math
from dataclasses import replace
from typing import Any

import election.witness
from election import Candidate, LeaseTerm
from election.locks.candidates import LockCandidate
from election.record import Record
from election.register import Cell
from election.rules import Ask
from election.witness import Witness
from tests.simulation.backups import BackupWorld
from tests.simulation.breakages import SHORT_SECONDS, Breakage
from tests.simulation.store import DRIFT, TTL, Link, Store
from tests.simulation.threads import Process, SimClock, Thread
from tests.simulation.world import World

WITNESS_FAULTS = ("restore", "restore", "flush", "evict", "pause", "cut", "slow", "loss", "kill", "kill", "duplicate")
SHORT_TTL = 0.3 * TTL


class WitnessLink(Link):
    """A connection that reports the store's fingerprint, and remembers when it first saw it."""

    world: "WitnessWorld"

    def __init__(self, process: Process) -> None:
        super().__init__(process)
        self.clock = SimClock(process)
        self.alias = "alias" * (process.pid % 2)
        self.seen = ""
        self.seen_since = 0.0

    def generation(self, version: Any) -> str:
        return super().generation(version) + self.alias

    def fingerprint(self, store: Store) -> str:
        return f"{store.losses} {self.alias}".encode().hex()  # a rollback counts as a loss too

    def loss_fingerprint(self) -> tuple[str, float]:
        asked_at = self.clock.now()
        current = self._request(self.fingerprint)
        received_at = self.clock.now()
        if current != self.seen:
            self.seen = current
            self.seen_since = received_at
        return current, asked_at - self.seen_since


class CountingCandidate(LockCandidate):
    """Counts the waits that are skipped."""

    _register: Any

    def _ask(self, question: Ask) -> bool:
        confirmed = super()._ask(question)
        link = self._register
        if confirmed:
            link.world.waits_skipped += 1
            link.world.open_records_freed += question.witness_only
            link.world.newcomers_spared += link.clock.now() - link.seen_since < question.seconds
        return confirmed


class WitnessWorld(BackupWorld):
    """A world in which locks accept the witness."""

    link = WitnessLink

    def __init__(self, *args: Any, **options: Any) -> None:
        super().__init__(*args, **options)
        self.waits_skipped = 0
        self.open_records_freed = 0
        self.newcomers_spared = 0

    def expect_no_loss(self) -> None:
        """Do not check that terms survive a loss. The other worlds do, with only one lease duration."""

    def hold(self, candidate: Candidate) -> None:
        """Take both locks again and again."""
        Thread(self.use_lock, (candidate, "brief", SHORT_TTL)).start()
        self.use_lock(candidate, "side", TTL)

    def use_lock(self, template: Candidate, name: str, ttl: float) -> None:
        policy = election.LeasePolicy(ttl=ttl, drift=DRIFT, poll_every=ttl / 5)
        options: dict[str, Any] = {"clock": template._clock, "renew_with": template._renew_with, "rng": template._rng}
        while True:
            term: LeaseTerm = CountingCandidate(template._register, name, policy, **options).campaign()
            term.lost.wait(self.rng.uniform(0, 2) * TTL)
            term.resign()
            template._clock.wait(election.candidate.threading.Event(), self.rng.uniform(0, 4) * TTL)


_decode, _found_in, _loss_fingerprint = election.witness._decode, Record.found_in, WitnessLink.loss_fingerprint


def any_fingerprint_counts(self: Witness, current: str, seconds: float) -> bool:
    return self.seconds > seconds


def any_duration_counts(cell: Cell | None) -> Witness:
    return _decode(cell)._replace(seconds=math.inf)


def counts_from_server_start(self: WitnessLink) -> tuple[str, float]:
    return _loss_fingerprint(self)[0], self.world.now


def asked_before_the_read(self: WitnessLink) -> tuple[str, float]:
    earlier = vars(self).get("earlier", ("", 0.0))
    vars(self)["earlier"] = _loss_fingerprint(self)
    return earlier  # type: ignore[no-any-return]


def misses_lost_cells(self: WitnessLink, store: Store) -> str:
    return f"{store.generation} {self.alias}".encode().hex()


def misses_rollbacks(self: WitnessLink, store: Store) -> str:
    return f"{store.losses - self.world.restores} {self.alias}".encode().hex()


def held_counts_as_open(self: Record, generation: str) -> Record:
    found = _found_in(self, generation)
    return replace(found, was_open=found.foreign)


def breakage(what: str, patch: tuple[Any, str, Any], kinds: tuple[str, ...] = WITNESS_FAULTS) -> Breakage:
    return Breakage("witness", what, (patch,), kinds, WitnessWorld, 2 * SHORT_SECONDS)


SIMULATIONS: list[tuple[str, tuple[str, ...], type[World]]] = [("locks with a witness", WITNESS_FAULTS, WitnessWorld)]
CAUGHT = (
    breakage("a witness of another fingerprint counts", (Witness, "proves", any_fingerprint_counts)),
    breakage(
        "a witness of a shorter lease counts",
        (election.witness, "_decode", any_duration_counts),
        kinds=("flush", "flush", "cut", "kill", "pause"),  # the holder must be unable to restore its lost record
    ),
    breakage("uptime counts as observed", (WitnessLink, "loss_fingerprint", counts_from_server_start)),
    breakage("the fingerprint predates the record", (WitnessLink, "loss_fingerprint", asked_before_the_read)),
    breakage("the fingerprint survives a loss", (WitnessLink, "fingerprint", misses_lost_cells)),
    breakage("the fingerprint survives a rollback", (WitnessLink, "fingerprint", misses_rollbacks)),
    breakage("a held record of another generation is freed", (Record, "found_in", held_counts_as_open)),
)
