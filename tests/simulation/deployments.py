"""A world whose schedulers have different schedules for one job, and the breakages of the rules for a changed schedule.

Each of two hosts runs the job frequently, rarely or only when triggered. Deployments and rollbacks replace one process
at a time, and may take longer than the assumed clock skew. A process has one thread, which another job may occupy.
The job has `catch_up="all"`, and nobody triggers it.

Additional invariants:

- No tick starts twice without `takeover`.
- A tick runs if it becomes due while the record names it as the next, unless a process whose schedule lacks that tick
  then starts up, runs a tick of its own, or had found another schedule in the record when it started.
- A process starts no tick that its schedule lacks. It only reruns interrupted ones.
"""

from dataclasses import replace
from typing import Any

from election import LeasePolicy
from election.rules import View
from politics import Scheduler, Term
from politics.scheduling import job_watch
from politics.scheduling.dispatcher import Dispatcher
from politics.worker.agenda import Assignment, tick_ms
from politics.worker.cron import forecast, ticks
from politics.worker.cron.agenda import TickAgenda
from politics.worker.record.instants import NEVER_MS
from tests.simulation.breakages import Breakage
from tests.simulation.schedulers import DOUBT_SECONDS, SchedulerWorld
from tests.simulation.store import DRIFT, TTL
from tests.simulation.threads import Process, SimClock
from tests.simulation.world import Fault, InvariantViolation, decode_or_none

INTERVALS = {"frequent": 4.0, "rare": 20.0, "manual": None}
"""Each release's schedule, in seconds."""
DEPLOYMENT_FAULTS = ("frequent", "rare", "reboot", "reboot", "busy", "busy", "cut", "duplicate", *["none"] * 10)
"""A release's name deploys it to one host. `reboot` keeps the host's release, and `busy` occupies its thread."""
MANUAL_FAULTS = (*DEPLOYMENT_FAULTS, "manual", "frequent")


class DeploymentWorld(SchedulerWorld):
    """Runs real `Dispatcher`s, and begins halfway through a rolling deployment."""

    def __init__(self, seed: int, faults: list[Fault], seconds: float) -> None:
        super().__init__(seed, faults, seconds, workers=0)
        self.releases: dict[int, str] = {}
        """Each process's release, by its ID."""
        self.busy_until: dict[Process, float] = {}
        self.runs: set[int] = set()
        self.required: set[int] = set()
        """The ticks that must run."""
        self.last: ticks.Tick | None = None
        """The tick in the record."""
        self.writers: set[int] = set()
        """The IDs of the processes that have written the record."""
        self.newer: set[int] = set()
        """The IDs of those that found another schedule at their start."""
        self.discarded = 0
        self.store.landed = self.landed
        self.after(0.0, self.start_worker, "frequent")
        self.after(TTL, self.start_worker, "rare")

    def start_worker(self, release: str = "frequent") -> None:
        process = Process(self, next(self.pids), self.rng.uniform(0, 1e6), 1 + self.rng.uniform(-1, 1) * self.skew)
        self.processes.append(process)
        self.releases[process.pid] = release
        jobs = Scheduler("shop", lease_ttl=TTL)
        if interval := INTERVALS[release]:
            jobs.every(interval, name="sync", catch_up="all")(self.sync)
        else:
            jobs.manual(name="sync")(self.sync)
        jobs.every(1.3, name=f"other-{process.pid}")(self.occupy_thread)
        options: dict[str, Any] = {"threads": 1, "grace": TTL, "on_event": lambda _event: None}
        with self.as_process(process):
            dispatcher = Dispatcher(
                "shop",
                jobs.jobs.values(),
                self.link(process),
                LeasePolicy(TTL, drift=DRIFT),
                clock=SimClock(process),
                rng=self.jitter.random,
                **options,
            )
            dispatcher.begin(lambda: None)
        self.workers.append((process, dispatcher))

    def occupy_thread(self, term: Term) -> None:
        remaining = self.busy_until.get(self.current_process(), 0.0) - self.now
        term.lost.wait(max(0.0, remaining))

    def sync(self, term: Term) -> None:
        tick = term.iteration
        if tick in self.runs and not term.takeover:
            self.violation = InvariantViolation(f"tick {tick} was started twice without takeover")
        if not self.has_tick(self.current_process().pid, tick) and not term.takeover:
            self.violation = InvariantViolation(f"a rarer or manual job ran tick {tick} of another schedule")
        self.runs.add(tick)
        self.takeovers += term.takeover
        term.lost.wait(self.rng.uniform(0, 0.5))
        term.check()

    def has_tick(self, pid: int, tick: int) -> bool:
        interval = INTERVALS[self.releases[pid]]
        return interval is not None and tick % (1000 * interval) == 0

    def inject(self, fault: Fault) -> None:
        if fault.kind == "none" or not self.workers:
            return
        super().inject(fault)
        process, dispatcher = self.fault_target(fault)
        seconds = self.rng.choice([0.1, 1, 2, 2]) * self.rng.uniform(1, 1.5) * DOUBT_SECONDS
        if fault.kind == "busy":
            self.busy_until[process] = self.now + seconds
        elif fault.kind == "reboot" or fault.kind in INTERVALS:
            release = self.releases[process.pid] if fault.kind == "reboot" else fault.kind
            self.workers.remove((process, dispatcher))
            process.die()
            self.after(seconds, self.start_worker, release)

    def landed(self, name: str, _before: bytes | None, data: bytes) -> None:
        """If a write replaces a record whose next tick was already due, note that this tick must run."""
        if name != "shop/sync":
            return
        record = decode_or_none(data)
        assert record
        replaced = self.last
        self.last = ticks.read_note(record.note)
        is_first_write = record.pid not in self.writers
        self.writers.add(record.pid)
        if replaced is None or replaced.following is None:
            return
        if is_first_write and not self.has_tick(record.pid, replaced.following):
            self.newer.add(record.pid)
        if replaced.following > record.at_ms:
            return
        has_run = self.last is not None and (self.last.at, self.last.work) != (replaced.at, replaced.work)
        may_repair = record.pid in self.newer and record.at_ms >= replaced.following + forecast.OVERDUE_MS
        if (is_first_write or has_run or may_repair) and not self.has_tick(record.pid, replaced.following):
            self.required.discard(replaced.following)
            self.discarded += 1
        else:
            self.required.add(replaced.following)

    def finish(self) -> None:
        assert self.last
        pending = {self.last.following}
        if self.last.work == ticks.RUNNING:
            pending.add(self.last.at)
        if lost := self.required - self.runs - pending:
            raise InvariantViolation(f"tick {min(lost)} was due according to the record, but never ran")


class ImpatientAgenda(TickAgenda):
    """Replaces another schedule's next tick once it is long overdue, even if that schedule is the newer one."""

    def _replace_at(self) -> int:
        known = self._tick
        if known is None or known.following is None or known.following <= self._seen_at():
            return NEVER_MS
        if known.following >= (self._rules.following(known.passed) or NEVER_MS):
            return NEVER_MS
        return known.following + ticks.DOUBT_MS

    def due(self, after: int = 0) -> int | None:
        due = super().due(after)
        if tick_ms() < self._replace_at() < (due or NEVER_MS):
            return self._replace_at()
        return due

    def take(self, view: View) -> Assignment:
        if self._tick is None or tick_ms() < self._replace_at():
            return super().take(view)
        self._tick = self._rules.follow(self._tick)
        return replace(super().take(view), needs_write=True)


SIMULATIONS = [
    ("schedulers with different schedules", DEPLOYMENT_FAULTS, DeploymentWorld),
    ("schedulers whose job becomes manual", MANUAL_FAULTS, DeploymentWorld),
]
CAUGHT = (
    Breakage(
        "ticks",
        "a rarer or manual job inherits the old schedule's missed tick",
        ((ticks, "inherits_tick", lambda *_arguments: True),),
        kinds=MANUAL_FAULTS,
        world=DeploymentWorld,
    ),
    Breakage(
        "ticks",
        "a process replaces a newer schedule's overdue tick",
        ((job_watch, "TickAgenda", ImpatientAgenda),),
        kinds=DEPLOYMENT_FAULTS,
        world=DeploymentWorld,
    ),
)
