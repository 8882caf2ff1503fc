"""Worlds whose job is `resumable`, and the breakages of the rules that say where it continues.

An item raises at times, and returns early once `term.lost` is set. A ledger lists the finished items of each run. In
the mixed worlds, some processes are of an older release: their job starts from the top, and they keep or drop the
record's `progress` unread.

Additional invariants:

- An item starts only once the ledger of its run has all earlier items. A slot that reuses a number is a new run, but a
  later loss of the record may bring the old one back.
- With no older release, an attempt repeats at most the last item that its run had started. That holds until the record
  is lost, and always for a lone worker.
"""

import contextlib
from collections import defaultdict
from collections.abc import Iterator
from dataclasses import dataclass, field, replace
from typing import Any
from unittest.mock import patch

import election.term
from election import Event as WorkerEvent
from election.cell import LeaseCell
from election.record import Record, State
from politics import Retry, Term, resumable
from politics.worker.iteration import IterationRunner
from politics.worker.record.attempts import read_attempts
from politics.worker.record.failures import read_failures
from politics.worker.record.orders import TRIGGER
from politics.worker.record.progress import RunName, progress_to_continue, read_progress
from politics.worker.resuming import attempt, loop, writer
from politics.worker.resuming.keys import count_passed
from politics.worker.resuming.tracker import UNTRACKED
from tests.simulation import threads
from tests.simulation.backups import BackupWorld
from tests.simulation.breakages import Breakage
from tests.simulation.store import TTL
from tests.simulation.threads import Event, Process
from tests.simulation.ticks import LOSSLESS_TICK_FAULTS, STEP_MS, ScheduledWorker, TickWorld
from tests.simulation.world import ITERATION, LEADER, Fault, InvariantViolation, Worker, World, decode_or_none

ITEMS = range(8)
FAILURE_RATE = 0.08
LOSSES = ("restart", "flush", "evict")
FAILOVER_FAULTS = ("pause", "cut", "slow", "loss", "kill", "resign", "stop", "down", "duplicate")
LOSSY_FAULTS = (*FAILOVER_FAULTS, *LOSSES, "restore", "restore")
LONE_FAULTS = ("pause", "cut", "down", "resign", *LOSSES)
TICK_FAULTS = (*LOSSLESS_TICK_FAULTS, *LOSSES, "restore", "backfill", "stop", "resume group")


@resumable(lambda _worker: ITEMS[::-1])
def perform(_worker: Worker, item: int, term: Term) -> None:
    world: Any = threads.world()
    run = world.item_started(item, term)
    if world.rng.random() < FAILURE_RATE:
        raise ValueError("the item failed")
    seconds = world.rng.uniform(0, 0.3)
    if world.rng.random() < 0.5:
        Event().wait(seconds)
    elif term.lost.wait(seconds):
        return
    run.done.add(item)


class SlotBiller(Worker):
    perform = perform


class TickBiller(ScheduledWorker):
    perform = perform

    def on_event(self, event: WorkerEvent) -> None:
        """Other worlds check the events."""


@dataclass
class Run:
    """The ledger of one run."""

    losses: int
    """How often the store had lost data when it began."""
    done: set[int] = field(default_factory=set)
    last_started: int = 0
    done_by_namesakes: frozenset[int] = frozenset()
    """The items of earlier slots with the same number."""


class ItemLedger:
    """Judges each item as it starts."""

    releases: tuple[str, ...] = ("current",)

    def __init__(self, *args: Any, **more: Any) -> None:
        self.runs = dict[int, Run]()
        self.release_of = defaultdict[Process, str](lambda: "current")
        self.attempts = set[Term]()
        self.first_attempts = set[tuple[int, int]]()
        self.continued = self.continued_after_loss = self.renumbered = 0
        super().__init__(*args, **more)
        for store in self.stores:
            store.landed = self.landed

    def prepare(self, process: Process, worker: Worker) -> None:
        super().prepare(process, worker)
        self.release_of[process] = self.rng.choice(self.releases)
        if worker.on_failover == "rerun":
            worker.on_error = self.rng.choice(["done", "retry", Retry(retries=2, backoff=0.1)])

    @contextlib.contextmanager
    def _patched(self) -> Iterator[None]:
        learn, track = LeaseCell._learn_progress, IterationRunner._track_progress

        def learn_by_release(cell: LeaseCell, record: Record) -> None:
            match self.release_of[self.current_process()]:
                case "current":
                    learn(cell, record)
                case "keeps":
                    cell.progress = record.progress

        def track_by_release(*args: Any) -> Any:
            return track(*args) if self.release_of[self.current_process()] == "current" else UNTRACKED

        with (
            super()._patched(),
            patch.object(LeaseCell, "_learn_progress", learn_by_release),
            patch.object(IterationRunner, "_track_progress", track_by_release),
        ):
            yield

    def landed(self, name: str, _before: bytes | None, data: bytes) -> None:
        """Open a new ledger when the first attempt at a slot is recorded."""
        record = decode_or_none(data)
        if name != "job" or record.state is not State.HELD or "slot" not in record.note:
            return
        note, number = record.note, record.note["slot"]
        is_first = note["work"] == "running" and read_attempts(note).number == 1
        if is_first and not read_failures(note).interruptions and (record.fence, number) not in self.first_attempts:
            self.first_attempts.add((record.fence, number))
            namesake = self.runs.get(number)
            self.runs[number] = Run(self.store.losses)
            if namesake:
                self.renumbered += 1
                self.runs[number].done_by_namesakes = namesake.done_by_namesakes | namesake.done

    def item_started(self, item: int, term: Term) -> Run:
        note = election.term.metadata_at(term._lease._metadata, 0.0)
        run = self.runs.setdefault(note.get("slot") or note["tick"], Run(self.store.losses))
        if not self.valid(self.current_process(), term._lease):
            return run  # paused after its last check
        has_lost_data = self.store.losses > run.losses
        done = run.done | run.done_by_namesakes if has_lost_data else run.done
        if skipped := set(range(item)) - done:
            self.violation = InvariantViolation(f"{term.label} has skipped {skipped} at {self.now:.3f}")
        must_remember = self.releases == ("current",) and (not has_lost_data or self._worker_count == 1)
        if must_remember and item < run.last_started:
            self.violation = InvariantViolation(f"{term.label} went back from {run.last_started} to {item}")
        if item and term not in self.attempts:
            self.continued += 1
            self.continued_after_loss += has_lost_data
        if item == 1 and self.release_of[self.current_process()] == "keeps" and self.rng.random() < 0.5:
            self.after(0.0, self.inject, Fault(self.now, "stop", LEADER, TTL))  # its successor finds stale progress
        self.attempts.add(term)
        run.last_started = item
        return run


class SlotItemWorld(ItemLedger, BackupWorld):
    worker = SlotBiller


class LoneItemWorld(ItemLedger, World):
    worker = SlotBiller

    def __init__(self, *args: Any) -> None:
        super().__init__(*args, workers=1)


class MixedSlotItemWorld(SlotItemWorld):
    releases = ("current", "current", "keeps", "drops")


class RenumberingWorld(ItemLedger, World):
    """A slot 1 is often followed by another: the record is lost, and its survivors are replaced before they lead."""

    worker = SlotBiller
    releases = ("current", "keeps")

    def item_started(self, item: int, term: Term) -> Run:
        if term.iteration == 1 and item == ITEMS[-2]:
            self.after(0.0, self.lose_slot)
        return super().item_started(item, term)

    def lose_slot(self) -> None:
        """Lose the record, in an outage that outlasts the slot. No survivor restores such a slot."""
        self.inject(Fault(self.now, "down", 0, ITERATION))
        self.inject(Fault(self.now, "flush", 0, ITERATION + 2 * TTL))
        for _ in self.workers:
            self.after(ITERATION + 0.9 * TTL, self.inject, Fault(self.now, "kill", 0, 0.01))


class TickItemWorld(ItemLedger, BackupWorld, TickWorld):
    worker = TickBiller

    def inject(self, fault: Fault) -> None:
        if fault.kind == "backfill":
            tick = (self.true_ms // STEP_MS - self.tick_rng.choice([0, 1])) * STEP_MS
            self.send_commands({TRIGGER: [f"order {next(self.order_ids)}", tick]})
        super().inject(fault)


class MixedTickItemWorld(TickItemWorld):
    releases = MixedSlotItemWorld.releases


_record = LeaseCell.record


def record_with_progress_but_no_note(cell: LeaseCell, *args: Any, **more: Any) -> Record:
    return replace(_record(cell, *args, **more), progress=cell.progress)


def continues_any_run(stored: Any, run: RunName, *more: Any) -> Any:
    return progress_to_continue(stored, RunName(*stored[:2]) if stored else run, *more)


def continues_at_any_attempt(stored: Any, run: RunName, *_more: Any) -> Any:
    return read_progress(stored, run)


def trusts_the_record(cell: LeaseCell, record: Record) -> None:
    cell.progress = record.progress


def waits_for_no_write(term: Any, progress: Any, *, write: bool) -> None:
    election.term.set_progress(term, progress, write=False)


SIMULATIONS = [
    ("resumable slots", FAILOVER_FAULTS, SlotItemWorld),
    ("resumable slots of a lone worker with lost records", LONE_FAULTS, LoneItemWorld),
    ("resumable slots with lost records and an older release", LOSSY_FAULTS, MixedSlotItemWorld),
    ("resumable slots whose numbers restart", ("resign",), RenumberingWorld),
    ("resumable ticks", TICK_FAULTS, TickItemWorld),
    ("resumable ticks with an older release", TICK_FAULTS, MixedTickItemWorld),
]
KEPT_WITHOUT_NOTE = (LeaseCell, "record", record_with_progress_but_no_note)
BROKEN_RULES = {
    (SlotItemWorld, FAILOVER_FAULTS): {
        "a rerun starts from the top": [(attempt, "progress_to_continue", lambda *_args: None)],
        "a rerun starts one item late": [(loop, "count_passed", lambda *args: count_passed(*args) + 1)],
        "the next item does not wait for the write": [(writer, "set_progress", waits_for_no_write)],
        "an item that returns early is recorded": [(loop.ItemLoop, "_check_finished", lambda *_args: None)],
    },
    (LoneItemWorld, LONE_FAULTS): {
        "a worker forgets the progress with the store": [(LeaseCell, "_learn_progress", trusts_the_record)],
    },
    (RenumberingWorld, ("resign",)): {
        "a record without a note keeps the progress": [KEPT_WITHOUT_NOTE],
    },
    (MixedSlotItemWorld, ("resign",)): {
        "a rerun continues from another run's progress": [(attempt, "progress_to_continue", continues_any_run)],
    },
}
CAUGHT = tuple(
    Breakage("progress", what, tuple(patches), kinds, world, 30.0)
    for (world, kinds), rules in BROKEN_RULES.items()
    for what, patches in rules.items()
)
NEVER_CAUGHT = (
    # A first attempt finds progress with its own name only after two losses of the record.
    Breakage(
        "progress",
        "a first attempt continues",
        ((attempt, "progress_to_continue", continues_at_any_attempt),),
        LOSSY_FAULTS,
        MixedSlotItemWorld,
    ),
)
