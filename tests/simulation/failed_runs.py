"""Worlds in which operators finish the failed runs of a resumable job. `broken_failed_runs.py` has their breakages.

Items fail once, or for so long that their run gives up. An operator retries, triggers, backfills, pauses, resumes and
cancels at any moment, with the commands' own code. In the mixed worlds, some processes behave as release 2.2 does: they
ignore the order to retry, and drop the keys that they do not know.

A *batch* is the work of one run and of the operator's retries of it. The ledger takes a run for a retry because of the
order that it answers, and never because its note says so.

Additional invariants:

- A retry continues the batch that was the last when the operator asked, and still is. It has that batch's tick.
- An item starts only once its batch has all earlier items, and a run succeeds only once its batch has all of them. So a
  run that is no retry does every item.
- An attempt repeats at most the last item that its batch had started. A lost record excuses more, and so do changed
  keys, except in a retry. So does release 2.2, if it takes a retry over before the progress has been renamed.
- A run gets at most `RETRIES` automatic retries in a row, unless one of them continues and finishes an item.
"""

import contextlib
import itertools
from collections import Counter
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass, field, replace
from typing import Any
from unittest.mock import patch

import election.term
import politics.ops.control
import politics.worker.agenda
import politics.worker.cron.agenda
from election import Candidate
from election import Event as WorkerEvent
from election.events import EventKind
from election.record import PAUSED, Record, State
from politics import Retry, Term, resumable
from politics.ops.control import CommandRejected, send_cancel, send_commands, send_trigger
from politics.ops.retry import retry_run
from politics.worker.agenda import Assignment, SlotAgenda
from politics.worker.cron import state
from politics.worker.cron.state import RUNNING, Tick
from politics.worker.record import slots
from politics.worker.record.attempts import Attempts, read_attempts
from politics.worker.record.orders import TRIGGER, continued_run
from politics.worker.record.progress import progress_owner
from politics.worker.resuming import attempt
from tests.simulation import threads
from tests.simulation.backups import BackupWorld
from tests.simulation.store import TTL, DirectRegister
from tests.simulation.threads import Event, Process, simulate
from tests.simulation.ticks import STEP_MS, ScheduledWorker, TickWorld
from tests.simulation.world import Fault, InvariantViolation, Worker, decode_or_none

ITEMS = range(5)
RETRIES = 2
KEY_VERSIONS = 10_000
"""An item's key is its index times this, plus a version that changes all keys at once."""
DECISION = "decision"
"""The world's own key in a new slot's note, which says what the leader had read. Slot numbers alone are ambiguous."""

CRASH_FAULTS = ("pause", "cut", "slow", "loss", "kill", "kill", "resign", "stop", "down", "duplicate", *["bug"] * 5)
LOSSY_FAULTS = (*CRASH_FAULTS, "restart", "flush", "evict", "restore")
KEY_FAULTS = ("bug", "bug", "new keys", "new keys", "resign")
COMMANDS = ("retry", "trigger", "backfill", "pause", "resume", "cancel")


def read_keys(_worker: Worker, term: Term) -> list[int]:
    world: Any = threads.world()
    return world.attempt_started(term)


@resumable(read_keys)
def perform(_worker: Worker, key: int, term: Term) -> None:
    world: Any = threads.world()
    item = world.item_started(key, term)
    Event().wait(world.rng.uniform(0, 0.15))
    if world.item_fails(item):
        world.item_failed()
        raise ValueError("the item failed")
    if not term.lost.is_set():
        world.item_finished(item)


class Mailer(Worker):
    perform = perform

    def on_event(self, event: WorkerEvent) -> None:
        world: Any = threads.world()
        if event.kind is EventKind.SLOT_DONE:
            world.run_succeeded()


class ScheduledMailer(Mailer, ScheduledWorker):
    pass


@dataclass(eq=False)
class Batch:
    """The ledger of a run, which its retries share."""

    tick: int | None
    losses: int
    """How often the store had lost data when it began."""
    done: set[int] = field(default_factory=set)
    last_started: int = 0
    key_version: int = 0


@dataclass(eq=False)
class Run:
    """A run that was recorded. Its leader may die, or decide again, before it calls the job."""

    id: int
    """The slot number, or `Tick.at`."""
    batch: Batch
    trigger: str = ""
    is_retry: bool = False
    was_called: bool = False
    retries_at_last_item: int = 0
    """How many automatic retries it had had when it last finished an item, without having started over."""


@dataclass
class Attempt:
    """One call of the job."""

    run: Run
    term: Term
    retries: int
    has_items: bool = False
    has_started_over: bool = False


class BatchLedger:
    """Runs the operator, and judges each run and item as it starts."""

    share_of_release_2_2 = 0.0
    failure_rate = 0.08
    policies = (None, "done", "retry", *[Retry(RETRIES, backoff=0.2)] * 3)

    def __init__(self, *args: Any) -> None:
        self.runs = list[Run]()
        self.attempts = dict[Process, Attempt]()
        self.asked_for = dict[str, tuple[int, Batch]]()
        """For each order to retry: the run that it names, and the batch that was the last."""
        self.older = set[Process]()
        self.older_holders = set[str]()
        self.broken_item = (0, 0.0)
        """The item that always fails, and until when."""
        self.key_version = 0
        self.keys_change_until = 0.0
        self.seen = Counter[str]()
        """How often each situation has occurred."""
        super().__init__(*args, workers=3)
        for store in self.stores:
            store.landed = self.landed
        self.on_error = self.rng.choice(self.policies)
        self.command_weights = [self.rng.choice([1, 3, 9]), *(self.rng.choice([0, 1, 2]) for _ in COMMANDS[1:])]
        """Each seed has its own operator. One who always retries at once would never find a run after a skip."""
        self.after(2.0, self.operate)

    # Processes.

    def prepare(self, process: Process, worker: Worker) -> None:
        super().prepare(process, worker)
        if worker.on_failover == "rerun":
            worker.on_error = self.on_error
        if self.rng.random() < self.share_of_release_2_2:
            self.older.add(process)
            self.older_holders.add(worker._politics.candidate.id)

    def observe(self, candidate: Candidate) -> None:
        """Other worlds share the connection. That would triple the cost of this one."""

    def hold(self, candidate: Candidate) -> None:
        """As `observe`."""

    @contextlib.contextmanager
    def _patched(self) -> Iterator[None]:
        with contextlib.ExitStack() as stack:
            stack.enter_context(super()._patched())
            stack.enter_context(simulate(politics.ops.control, "wall_ms", lambda: round(self.now * 1000) + 10**12))
            for place, name, older in RELEASE_2_2:
                stack.enter_context(patch.object(place, name, self._by_release(getattr(place, name), older)))
            yield

    def _by_release(self, current: Callable[..., Any], older: Callable[..., Any]) -> Callable[..., Any]:
        def call(*args: Any) -> Any:
            is_older = self.thread is not None and self.thread.process in self.older
            return older(current, *args) if is_older else current(*args)

        return call

    def inject(self, fault: Fault) -> None:
        if fault.kind == "bug":
            self.broken_item = (self.rng.choice(ITEMS), self.now + 2 * fault.seconds)
        elif fault.kind == "new keys":
            self.keys_change_until = self.now + 2 * fault.seconds
        super().inject(fault)

    # The operator.

    def operate(self) -> None:
        """Send a random command, and schedule the next."""
        self.after(self.rng.expovariate(3.0), self.operate)
        self.try_command(*self.rng.choices(COMMANDS, self.command_weights))

    def try_command(self, command: str) -> None:
        if "job" in self.store.cells:
            with self.as_process(self.processes[0]), contextlib.suppress(CommandRejected):
                self.send(command, DirectRegister(self.store))

    def send(self, command: str, register: DirectRegister) -> None:
        match command:
            case "retry":
                self.retry(register)
            case "trigger":
                send_trigger(register, "job")
            case "backfill":
                recent = [run.batch.tick for run in self.runs[-3:]]
                send_trigger(register, "job", self.rng.choice([10**12 - STEP_MS, *recent]))
            case "pause":
                send_commands(register, "job", {PAUSED: True})
            case "resume":
                send_commands(register, "job", {PAUSED: None})
            case "cancel":
                send_cancel(register, "job")

    def retry(self, register: DirectRegister) -> None:
        before = self.record().orders.get(TRIGGER)
        retry_run(register, "job")
        order = self.record().orders[TRIGGER]
        if order != before:
            named = continued_run(order)
            self.asked_for[self.name_of(order)] = named, self.last_batch(named)
            self.seen["orders that release 2.2 ignores"] += self.record().holder in self.older_holders

    def record(self) -> Record:
        return decode_or_none(self.store.cells["job"][0])

    @staticmethod
    def name_of(order: list[Any]) -> str:
        """Return the ID of a schedule's order. An order without an ID is its own name."""
        return order[0] if isinstance(order[0], str) else str(order)

    # Runs.

    def landed(self, name: str, _before: bytes | None, data: bytes) -> None:
        """Add a run to the ledger when it is first recorded."""
        record = decode_or_none(data)
        if name != "job" or record.state is not State.HELD or not record.note:
            return
        self.note_new_run(record.note)
        run = self.find(record.note)
        if run is None or not run.is_retry or run.was_called or not self.is_running(record.note):
            return
        if record.holder in self.older_holders and progress_owner(record.progress) != run.id:
            run.batch.last_started = 0  # that release cannot find the progress

    @staticmethod
    def is_running(note: Mapping[str, Any]) -> bool:
        tick = state.read_note(note)
        return (tick.work if tick else note["work"]) == RUNNING

    def find(self, note: Mapping[str, Any]) -> Run | None:
        run_id = note.get("slot") or note["tick"]
        return next((run for run in reversed(self.runs) if run.id == run_id), None)

    def last_batch(self, named: int) -> Batch:
        """Return the batch of the last run. One after `named` does not count if it has never called the job."""
        return next((run.batch for run in reversed(self.runs) if run.was_called or run.id <= named), Batch(None, -1))

    def add_run(self, run_id: int, tick: int | None, order: str) -> None:
        """Add a run that answers the order with this name, if any."""
        if order not in self.asked_for:
            self.runs.append(Run(run_id, Batch(tick, self.store.losses), order))
            return
        named, batch = self.asked_for[order]
        if self.store.losses > batch.losses:  # the record may be from any time, so the order says which runs count
            earlier = [run.batch for run in self.runs if named <= run.id < run_id and run.batch.tick == tick]
            batch = Batch(tick, -1, set().union(*(each.done for each in earlier)))
        elif batch.tick != tick:
            self.fail(f"run {run_id} retries the tick {batch.tick} as {tick}")
        elif batch is not self.last_batch(named):
            self.fail(f"run {run_id} retries {named}, which another run has overtaken")
        self.runs.append(Run(run_id, batch, order, is_retry=True))
        if self.rng.random() < 0.3:
            delay = self.rng.choice([0.0, 0.03])  # before it has renamed the progress, or during its first item
            self.after(delay, self.inject, Fault(self.now, "kill", self.index_of_holder(), TTL))

    def index_of_holder(self) -> int:
        """Return the index of the worker that has written the record. It may not know yet that it leads."""
        holder = self.record().holder
        return next((n for n, (_, worker) in enumerate(self.workers) if worker._politics.candidate.id == holder), 0)

    def done_before(self, run: Run) -> set[int]:
        """Return the items that a run may leave out. A lost record can bring back an earlier slot with its number."""
        if self.store.losses == run.batch.losses:
            return run.batch.done
        return set().union(*(other.batch.done for other in self.runs if other.id == run.id))

    def fail(self, problem: str) -> None:
        self.violation = InvariantViolation(f"{problem}, at {self.now:.3f}")

    # The job.

    def attempt_started(self, term: Term) -> list[int]:
        """Return the keys."""
        note = election.term.metadata_at(term._lease._metadata, 0.0)
        run, retries = self.find(note), read_attempts(note).retries
        self.attempts[self.current_process()] = Attempt(run, term, retries)
        if self.valid_attempt():
            run.was_called = True
            if term.tick and term.iteration != run.batch.tick:
                self.fail(f"{term.label} belongs to the tick {run.batch.tick}")
            if retries - run.retries_at_last_item > RETRIES and self.store.losses == run.batch.losses:
                self.fail(f"{term.label} has had {retries} retries, and has not got further")
            self.seen["retries beyond the limit"] += retries > RETRIES
        self.key_version += self.now < self.keys_change_until
        return [item * KEY_VERSIONS + self.key_version for item in reversed(ITEMS)]

    def valid_attempt(self) -> Attempt | None:
        """Return the current process's attempt, unless that process was paused until its term had ended."""
        process = self.current_process()
        current = self.attempts[process]
        return current if self.valid(process, current.term._lease) else None

    def item_started(self, key: int, term: Term) -> int:
        """Judge the item with this key, and return its index."""
        item, key_version = divmod(key, KEY_VERSIONS)
        if not (current := self.valid_attempt()):
            return item
        run, batch = current.run, current.run.batch
        has_lost_data = self.store.losses > batch.losses
        if skipped := set(range(item)) - self.done_before(run):
            self.fail(f"{term.label} has skipped {skipped}")
        if item < batch.last_started:
            current.has_started_over = True
            has_new_keys = key_version != batch.key_version
            self.seen["attempts that start over with new keys"] += has_new_keys
            if not has_lost_data and (run.is_retry or not has_new_keys):
                self.fail(f"{term.label} went back from item {batch.last_started} to {item}")
        if item and run.is_retry and not current.has_items:
            self.seen["retries that continue"] += 1
            self.seen["retries that continue after a loss"] += has_lost_data
        current.has_items = True
        batch.last_started, batch.key_version = item, key_version
        return item

    def item_fails(self, item: int) -> bool:
        broken, until = self.broken_item
        return (item == broken and self.now < until) or self.rng.random() < self.failure_rate

    def item_failed(self) -> None:
        if self.rng.random() < 0.2:
            self.after(0.03, self.try_command, "retry")  # while an automatic retry is pending
        elif self.store.losses and self.rng.random() < 0.3:  # only in a world that loses records anyway
            self.after(0.03, self.inject, Fault(self.now, "flush", 0, 0.0))

    def item_finished(self, item: int) -> None:
        current = self.attempts[self.current_process()]
        current.run.batch.done.add(item)
        if not current.has_started_over:
            current.run.retries_at_last_item = current.retries

    def run_succeeded(self) -> None:
        current = self.attempts[self.current_process()]
        if skipped := set(ITEMS) - self.done_before(current.run):
            self.fail(f"{current.term.label} has succeeded without {skipped}")
        self.seen["retries that succeed"] += current.run.is_retry


class FailedSlotWorld(BatchLedger, BackupWorld):
    worker = Mailer

    def __init__(self, *args: Any) -> None:
        self.decisions = itertools.count()
        self.unrecorded = dict[int, str]()
        """For each decision to start a slot: the order that it answers, or an empty string if the slot was due."""
        super().__init__(*args)

    @contextlib.contextmanager
    def _patched(self) -> Iterator[None]:
        assign = SlotAgenda._assign

        def assign_and_mark(agenda: SlotAgenda, orders: Mapping[str, Any], **more: Any) -> Assignment:
            known = agenda._slot
            assignment = assign(agenda, orders, **more)
            if not assignment.run or (known and known.number == assignment.number):
                return assignment
            is_extra = known and (orders.get(PAUSED) or assignment.state.ends == known.ends)
            decision = next(self.decisions)
            self.unrecorded[decision] = str(orders.get(TRIGGER)) if is_extra else ""
            return replace(assignment, note=lambda now: assignment.note(now) | {DECISION: decision})

        with super()._patched(), patch.object(SlotAgenda, "_assign", assign_and_mark):
            yield

    def note_new_run(self, note: Mapping[str, Any]) -> None:
        if note.get(DECISION) in self.unrecorded:
            self.add_run(note["slot"], None, self.unrecorded.pop(note[DECISION]))


class FailedTickWorld(BatchLedger, BackupWorld, TickWorld):
    worker = ScheduledMailer

    def note_new_run(self, note: Mapping[str, Any]) -> None:
        if not self.is_running(note):
            return
        tick, known = state.read_note(note), self.find(note)
        order = "" if tick.backfill is None else tick.trigger
        is_replaced = known is not None and not known.was_called and known.trigger != order
        if known is None or known.batch.tick != tick.term_tick or is_replaced:
            self.add_run(tick.at, tick.term_tick, order)


class FlakySlotWorld(FailedSlotWorld):
    """Items fail so often, and are retried so soon, that a run has many attempts."""

    failure_rate = 0.3
    policies = (Retry(RETRIES, backoff=0.02),)


class MixedFailedSlotWorld(FailedSlotWorld):
    share_of_release_2_2 = 0.4


class MixedFailedTickWorld(FailedTickWorld):
    share_of_release_2_2 = 0.4


class UpgradeWorld(FailedSlotWorld):
    """All workers are of release 2.2, until a run succeeds although an operator has asked to retry it."""

    share_of_release_2_2 = 1.0

    def run_succeeded(self) -> None:
        super().run_succeeded()
        order = self.record().orders.get(TRIGGER)
        if continued_run(order) == self.attempts[self.current_process()].run.id:
            self.share_of_release_2_2 = 0.0
            self.older.clear()
            self.older_holders.clear()


def note_of_release_2_2(note_of: Callable[[Tick], dict[str, Any]], tick: Tick) -> dict[str, Any]:
    return note_of(replace(tick, continues=0, broken=0 if tick.skipped else tick.broken))


RELEASE_2_2: list[tuple[Any, str, Callable[..., Any]]] = [
    (politics.worker.agenda, "triggers_after", lambda _current, order, slot, _succeeded: order == slot),
    (
        politics.worker.cron.agenda,
        "read_tick_trigger",
        lambda current, order: current(None if continued_run(order) else order),
    ),
    (slots, "read_continues", lambda *_args: 0),
    (state, "read_continues", lambda *_args: 0),
    (Tick, "note", note_of_release_2_2),
    (Attempts, "note", lambda current, attempts: current(replace(attempts, timeouts=0))),
    (attempt, "progress_field", lambda current, *args: current(*args)[:6]),
]
"""Where that release differs. Each replacement gets the current function, and then its arguments."""

SIMULATIONS = [
    ("failed slots that operators retry", CRASH_FAULTS, FailedSlotWorld),
    ("failed slots with release 2.2", CRASH_FAULTS, MixedFailedSlotWorld),
    ("failed slots with lost records and release 2.2", LOSSY_FAULTS, MixedFailedSlotWorld),
    ("failed slots whose keys change", KEY_FAULTS, FlakySlotWorld),
    ("failed ticks that operators retry", CRASH_FAULTS, FailedTickWorld),
    ("failed ticks with release 2.2", CRASH_FAULTS, MixedFailedTickWorld),
    ("failed ticks with lost records and release 2.2", LOSSY_FAULTS, MixedFailedTickWorld),
]
