"""Inject random faults into a cluster of real processes, and report violations: `make chaos MINUTES=5`.

    python -m tests.hosts.chaos --minutes 5 --seed 7 --store redis --fast-failover
    python -m tests.hosts.chaos --minutes 5 --job isolated
    python -m tests.hosts.chaos                         read fault names from stdin and print each result as JSON

Each host is a network namespace. The store runs on one (three for a quorum or Sentinel, while SQLite is a shared file),
and three others run a worker with a 1 s lease. A software switch partitions them and delays or drops packets. The seed
selects the faults, their targets and their durations of up to 2.5 leases, but the outcome depends on real timing. One
fault in three overlaps with a second one.

Workers log a leadership claim every 20 ms, and every write to a file guarded by `FenceGuard`, to a shared event log
(`diary`). `report` checks it afterwards for overlapping terms and for slots repeated without `takeover`. A fenced-off
write is normal: the process stalled between its last check and the write.

With `--minutes`, the store is a 10 ms round trip away, and each worker's process also has a `crowd` of threads that
take strict and ordinary locks. So does a process of the last release. `holds` checks that no lock has two holders, and
that its fencing tokens increase. At the end, lock requests arrive at a fixed rate while the link to the store stalls,
and their `backlog` must clear.

Every server is killed, restarted, kept down, frozen and partitioned. memcached is also flushed and forced to evict. A
quorum's leader must survive the restart, replacement, freeze, flush or partition of any one server, and the report
lists every gap. Losing two servers makes the store unavailable. With `--store sentinel`, Redis fails over while the
leader is cut off with the old master, also to a stale replica. PostgreSQL refuses to run as root, so it needs a real
root user who can switch to another account.

With `--fast-failover`, two of the three workers can prove each other dead. A killed worker's term then ends at its
death instead of its deadline.

With `--job`, the workers run a job and a command that never check the lease. Neither may write after a successor's
election or first write. `--job isolated` sets `isolate_runs`. `--job thread` has the default settings, and leaves out
the faults that freeze or kill a worker, after which only an isolated run is stopped.

**Longest time without a leader** in twelve runs on memcached, without that latency or the crowd. The bound for a single
fault is one lease, one poll and one second: 2.06 s.

    fault                       times   from its start     from its end
    answers to the leader cut      51           0.44 s           0.18 s
    leader and record lost         56           1.18 s           0.86 s
    leader cut from standbys       59           0.05 s           0.02 s
    leader cut from store          50           1.10 s           0.02 s
    leader killed                  53           1.08 s           0.76 s
    leader paused                  45           1.07 s           0.05 s
    leader terminated               48           0.13 s           0.02 s
    memcached filled               56           0.03 s           0.02 s
    memcached flushed              43           0.03 s           0.02 s
    memcached restarted            52           0.09 s           0.02 s
    packets delayed                49           0.48 s           0.10 s
    packets lost                   40           0.42 s           0.02 s
    standby cut from store         43           0.03 s           0.02 s
    standby killed                 51           1.02 s           0.61 s
    standby paused                 45           0.04 s           0.02 s

    These faults make the store unavailable to all workers, so the bound counts from the end of the fault.

    everybody cut from store       54           2.27 s           1.41 s
    memcached down                 50           2.52 s           1.08 s
    memcached frozen               48           2.69 s           1.06 s
    most packets lost              46           2.32 s           1.90 s
    packets held up                53           3.01 s           1.37 s

    two overlapping (no bound)    504           4.25 s           1.45 s
"""

import argparse
import contextlib
import itertools
import json
import queue
import random
import shutil
import subprocess
import sys
import tempfile
import threading
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path

from tests.hosts import backlog, holds, writes
from tests.hosts.cluster import RELEASED_CROWD, WORKER, Cluster
from tests.hosts.faults import faults
from tests.hosts.kinds import KINDS
from tests.hosts.network import INSIDE, require
from tests.hosts.prefork import ForkServer
from tests.hosts.report import MAX_GAP_SECONDS, OVERLAPPING, TTL, Injection, Report, analyze
from tests.support.harness import ROOT
from tests.support.programs.token_worker import Diary, now
from tests.support.waiting import DEADLINE, SOON, until

LONG_FAULT_SECONDS = 1.8 * TTL
"""Duration in seconds of a fault that may end the leader's term."""
SHORT_FAULT_SECONDS = 1.2 * TTL
"""Duration in seconds of a fault that must not end it. This is still longer than a lease."""
STORE_LATENCY_SECONDS = 0.005
"""The one-way latency of a healthy link in a random run. It makes the crowd's requests wait, and form batches."""
JOB_OPTIONS = {"iteration_length": TTL / 2, "seconds": 3 * TTL, "grace": TTL / 2}
"""With `--job`, runs follow each other without a break, and outlast both a failover and a shutdown."""
FIRST_JOB_FAULTS = ("leader paused", "leader killed", "leader cut from store", "leader terminated")
"""Each ends a run in a different way, so even the shortest test injects them all."""
ISOLATED_ONLY_FAULTS = (
    "leader paused", "standby paused", "leader killed", "standby killed", "leader and record lost",
    "leader and one memcached lost",
)  # fmt: skip
"""Nothing stops the thread of a frozen worker, or the command of a killed one. A standby may just have been elected."""


class Chaos:
    """Injects faults into a cluster, one or two at a time, and waits for a leader after each."""

    def __init__(self, cluster: Cluster, rng: random.Random, stopping: threading.Event) -> None:
        self.cluster, self.rng, self.stopping = cluster, rng, stopping
        self.faults = faults(cluster.kind)
        self.injections: list[Injection] = []
        self.probe_times: list[float] = []

    def probe_store(self) -> None:
        """Record each time the store responds to this process, which also runs the switch. Gaps reveal stalls."""
        while True:
            if self.cluster.servers[0].answers():
                self.probe_times.append(now())
            threading.Event().wait(TTL / 20)

    def inject(self, kind: str, *kinds: str, hold: Callable[[], object]) -> Injection:
        """Inject the faults one after another, repair them when `hold` returns, and wait for a leader."""
        started_at = now()
        with contextlib.ExitStack() as active:
            active.enter_context(self.apply(kind))
            for other in kinds:
                self.stopping.wait(self.rng.uniform(0, TTL))
                active.enter_context(self.apply(other))
            hold()
        fault = self.faults[kind]
        applied = [self.faults[name] for name in (kind, *kinds)]
        loses_history = any(each.loses_history for each in applied) or (bool(kinds) and self.cluster.kind.volatile)
        rolls_back = any(each.rolls_back for each in applied)
        tolerated = fault.tolerated and not kinds
        injection = Injection(
            OVERLAPPING if kinds else kind, started_at, now(), fault.store_outage, loses_history, tolerated, rolls_back
        )
        self.injections.append(injection)
        until(lambda: self.cluster.has_leader_since(injection.ended_at), f"a leader after {kind} {' '.join(kinds)}")
        return injection

    @contextlib.contextmanager
    def apply(self, kind: str) -> Iterator[None]:
        """Apply one fault, and log its start and end."""
        diary = Diary(self.cluster.diary)
        diary.write("chaos", "fault", kind=kind)
        with self.faults[kind].inject(self.cluster):
            yield
            diary.write("chaos", "repaired", kind=kind)

    def rounds(self, seconds: float) -> None:
        """Inject every kind of fault in random order for `seconds`. One in three overlaps with another fault."""
        end, remaining = now() + seconds, list[str]()
        while now() < end and not self.stopping.is_set():
            if not remaining:
                remaining = self.rng.sample(sorted(self.faults), len(self.faults))
                if (
                    self.cluster.fast_failover and "leader killed" in self.faults
                ):  # most other faults leave the leader alive
                    remaining += ["leader killed"] * (len(remaining) // 3)
                    self.rng.shuffle(remaining)
                remaining.sort(key=lambda name: self.faults[name].rolls_back)  # a short run reaches the failovers
            kind = remaining.pop()
            store = self.faults[kind].store
            others = [name for name, other in self.faults.items() if name != kind and not (store and other.store)]
            overlapping = [self.rng.choice(others)] if self.rng.random() < 1 / 3 else []
            self.inject(kind, *overlapping, hold=partial(self.stopping.wait, self.rng.uniform(0, 2.5 * TTL)))
            # Let the workers notice the recovery: a pending store call may take half a second to time out.
            self.stopping.wait(self.rng.uniform(0.6, 1.2))

    def check_writes(self, report: Report) -> None:
        """Add the findings about the job's file to the report, once the cluster has stopped."""
        lines = self.cluster.diary.with_name("effects").read_text().splitlines()
        fences = [int(line.split()[0]) for line in lines]
        if fences != sorted(fences):
            report.overlaps.append("a write was accepted after one with a higher fencing token")

    def check_locks(self, report: Report) -> None:
        """Add the findings about the crowd's locks to the report, once the cluster has stopped."""
        held = holds.read(self.cluster.diary.with_name(holds.FILE))
        events = self.cluster.events
        report.overlaps += holds.violations(held)
        report.errors += {event["traceback"] for event in events if event["event"] == "lock raised"}
        report.lock_figures["locks held"] = len(held)
        report.lock_figures["of those, by the last release"] = sum(hold.who.startswith(RELEASED_CROWD) for hold in held)
        report.lock_figures["swaps in failed batches"] = sum(event["event"] == "batch failed" for event in events)
        report.lock_figures["leases freed for strict locks"] = sum(event["event"] == "lock opened" for event in events)

    def wait_for_locks(self) -> None:
        """Wait until every running worker's crowd takes another lock, which shows that it has survived the faults."""
        since = now()
        path = self.cluster.diary.with_name(holds.FILE)

        def have_all_locked() -> bool:
            hosts = {hold.who.split("/")[0] for hold in holds.read(path) if hold.since > since}
            return hosts.issuperset([*filter(self.cluster.alive, self.cluster.workers), RELEASED_CROWD])

        until(have_all_locked, "a lock on every host")


class JobChaos(Chaos):
    """For `--job`: injects each fault while the job and its command are writing, however long a run takes to start."""

    def __init__(self, cluster: Cluster, rng: random.Random, stopping: threading.Event, *, isolated: bool) -> None:
        super().__init__(cluster, rng, stopping)
        self._isolated = isolated
        if not isolated:
            self.faults = {name: fault for name, fault in self.faults.items() if name not in ISOLATED_ONLY_FAULTS}
        self._path = cluster.diary.with_name(writes.FILE)
        self._fence_at_fault = 0

    def inject(self, kind: str, *kinds: str, hold: Callable[[], object]) -> Injection:
        if not self._isolated:  # a worker exits if it cannot stop its job
            self.cluster.start(*self.cluster.workers)
        self._wait_for_writes()
        self._fence_at_fault = self.cluster.fence
        return super().inject(kind, *kinds, hold=hold)

    def rounds(self, seconds: float) -> None:
        """Hold each of `FIRST_JOB_FAULTS` until a successor writes. An outage and random faults follow."""
        end = now() + seconds
        for kind in FIRST_JOB_FAULTS:
            if kind in self.faults and not self.stopping.is_set():
                self.inject(kind, hold=lambda: self._wait_for_writes(above_fence=self._fence_at_fault))
        if "everybody cut from store" in self.faults and not self.stopping.is_set():
            self.inject("everybody cut from store", hold=partial(self.stopping.wait, LONG_FAULT_SECONDS))
        super().rounds(end - now())

    def _wait_for_writes(self, above_fence: int = 0) -> None:
        offset = self._path.stat().st_size

        def is_writing() -> bool:
            if not self.cluster.leader() or self.cluster.fence <= above_fence:
                return False
            return self.cluster.fence in writes.writing_terms(writes.read(self._path, offset))

        until(is_writing, "the leader's job and its command to write")

    def check_writes(self, report: Report) -> None:
        written = writes.read(self._path)
        report.effects = sum(write.source != writes.ELECTION for write in written)
        report.job_figures["terms with writes"] = len(writes.writing_terms(written))
        report.job_figures["overlapping jobs and commands"] = len(writes.overlaps(written))
        report.errors += writes.violations(written)


def inside(directory: Path, seed: int, minutes: float, store: str, fast_failover: bool, job: str | None) -> int:
    """Run the cluster inside the namespaces. Closing stdin ends the run early."""
    fork_server = ForkServer()
    rng, stopping, lines = random.Random(seed), threading.Event(), queue.SimpleQueue[str]()

    def listen() -> None:
        for line in sys.stdin:
            lines.put(line.strip())
        lines.put("")
        stopping.set()

    threading.Thread(target=listen, daemon=True).start()
    options = {
        "iteration_length": rng.choice([0.5, 2.0, 6.0]) if minutes else 0.5,
        "seconds": rng.choice([0.2, 1.0, 3.0]) if minutes else 0.2,
        "sticky": rng.random() < 0.5 if minutes else True,
        "on_failover": rng.choice(["rerun", "skip"]) if minutes else "rerun",
        "fast_failover": fast_failover,
        "lock_threads": KINDS[store].lock_threads if minutes else 0,
    }
    program = WORKER
    make_chaos: Callable[..., Chaos] = Chaos
    if job:
        isolated = job == "isolated"
        options |= JOB_OPTIONS | {"isolate_runs": isolated}
        program = "tests.hosts.unchecked_worker"
        make_chaos = partial(JobChaos, isolated=isolated)
        (directory / writes.FILE).touch()
    errors = []
    backlog_figures = {}
    (directory / "effects").touch()
    (directory / holds.FILE).touch()
    with Cluster(directory, rng, KINDS[store], fork_server, program, **options) as cluster:
        chaos = make_chaos(cluster, rng, stopping)
        try:
            if minutes:
                cluster.set_store_latency(STORE_LATENCY_SECONDS)
                chaos.rounds(60 * minutes)
                chaos.wait_for_locks()
                if cluster.servers and not stopping.is_set():  # SQLite has no link to stall
                    backlog_figures = backlog.stall_under_load(cluster)
            else:
                if store == "memcached":
                    threading.Thread(target=chaos.probe_store, daemon=True).start()
                for line in iter(lines.get, ""):
                    inject_and_report(chaos, line)
        except (AssertionError, OSError, subprocess.TimeoutExpired) as exc:
            errors.append(f"{type(exc).__name__}: {exc}")
    report = analyze(cluster.events, chaos.injections)
    report.errors += errors
    report.left_behind += cluster.surviving_processes
    chaos.check_writes(report)
    chaos.check_locks(report)
    report.lock_figures |= backlog_figures
    if minutes:
        print(f"seed {seed}, {store}, {json.dumps(options)}\n{report}", flush=True)
    else:
        print(json.dumps({"broken": report.broken}), flush=True)
    return bool(report.broken)


def inject_and_report(chaos: Chaos, kind: str) -> None:
    """Inject one fault and print the outcome as JSON.

    The fault starts after the leader's next renewal, so that the previous fault has no lingering effect. A fault that
    must cause a failover lasts until there is a new leader.
    """
    since = now()
    until(lambda: chaos.cluster.has_leader_since(since), "a renewal")
    leader, fence, fails_over = chaos.cluster.worker, chaos.cluster.fence, chaos.faults[kind].fails_over
    hold: Callable[[], object] = partial(
        chaos.stopping.wait, LONG_FAULT_SECONDS if fails_over is None else SHORT_FAULT_SECONDS
    )
    if fails_over:
        hold = partial(until, lambda: chaos.cluster.leader() and chaos.cluster.fence != fence, "a successor")
    injection = chaos.inject(kind, hold=hold)
    report = analyze(chaos.cluster.events, [injection], MAX_GAP_SECONDS + SOON)
    failed_over = chaos.cluster.fence != fence
    # The leader logs a claim every 20 ms. A long gap means that the host stalled the leader, the store or this process.
    events = [event for event in chaos.cluster.events if event["t"] > since]
    claims = [event["t"] for event in events if event.get("fence") == fence]
    probe_times = [probed for probed in chaos.probe_times if probed > since]
    stalled = any(
        later - earlier > TTL / 4 for times in (claims, probe_times) for earlier, later in itertools.pairwise(times)
    )
    # A fault that the leader should survive never causes a timeout, so a timeout also means a stall.
    stalled |= any(event["who"] == leader and "timed out" in event.get("text", "") for event in events)
    found = {"failed_over": failed_over, "stalled": stalled, "broken": report.broken, "late": report.late}
    print(json.dumps(found), flush=True)


@contextlib.contextmanager
def start_run(
    seed: int,
    minutes: float = 0.0,
    keep: bool = False,
    store: str = "memcached",
    fast_failover: bool = False,
    job: str | None = None,
) -> Iterator["subprocess.Popen[str]"]:
    """Start a run in new namespaces. It is killed when the block or this process exits.

    Raises:
        AssertionError: This system does not allow creating namespaces.
    """
    require()
    directory = tempfile.mkdtemp(prefix="politics-hosts-")
    run = ["-m", "tests.hosts.chaos", f"--seed={seed}", f"--minutes={minutes}", f"--inside={directory}"]
    run += [f"--store={store}", *["--fast-failover"] * fast_failover]
    if job:
        run.append(f"--job={job}")
    pipes = {"stdin": subprocess.PIPE, "stdout": None if minutes else subprocess.PIPE}
    # In a new session, Ctrl-C reaches only this process. It then closes the child's stdin, and the child reports.
    process = subprocess.Popen([*INSIDE, sys.executable, *run], cwd=ROOT, text=True, start_new_session=True, **pipes)
    with process:
        try:
            yield process
        except KeyboardInterrupt:
            assert process.stdin
            process.stdin.close()
            process.wait(DEADLINE)
            raise
        finally:
            process.kill()
            if process.wait() == 1 or keep:
                print(f"the event log of this run is kept in {directory}", flush=True)
            else:
                shutil.rmtree(directory)


def main() -> int:
    """Run the command line. Return 1 if a guarantee was violated."""
    parser = argparse.ArgumentParser(
        description="Inject random faults into a cluster of workers and check the guarantees."
    )
    parser.add_argument("--minutes", type=float, default=0.0)
    parser.add_argument("--seed", type=int, default=random.randrange(10**6))
    parser.add_argument("--store", choices=KINDS, default="memcached")
    parser.add_argument("--fast-failover", action="store_true", help="turn the setting on in every worker")
    parser.add_argument("--job", choices=("isolated", "thread"), help="run a job that never checks its lease")
    parser.add_argument("--keep", action="store_true", help="keep the event log even if the run passes")
    parser.add_argument("--inside", type=Path, help=argparse.SUPPRESS)
    arguments = parser.parse_args()
    if arguments.inside:
        return inside(
            arguments.inside, arguments.seed, arguments.minutes, arguments.store, arguments.fast_failover, arguments.job
        )
    print(f"seed {arguments.seed}, {arguments.store}: about {arguments.minutes:g} minutes", flush=True)
    try:
        with start_run(
            arguments.seed, arguments.minutes, arguments.keep, arguments.store, arguments.fast_failover, arguments.job
        ) as process:
            return process.wait()
    except KeyboardInterrupt:
        return 130


if __name__ == "__main__":
    sys.exit(main())
