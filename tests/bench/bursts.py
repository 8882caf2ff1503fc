"""What a run costs when far more jobs are due together than a scheduler has threads.

Each job has a full history. This checkout, the previous release and APScheduler have a process each, and take turns.
"""

import compileall
import contextlib
import json
import os
import random
import secrets
import statistics
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any
from unittest.mock import patch

from election import open_register
from election.register import Swap
from election.stores.redis.register import RedisRegister
from politics import Scheduler
from politics.worker.history.cell import encode_runs, history_key
from politics.worker.history.retention import MAX_RUNS
from politics.worker.history.runs import DONE
from politics.worker.history.writer import local_run
from tests.bench import sized
from tests.bench.election import Row, free
from tests.released import PREVIOUS, packages_of
from tests.support.processes import ROOT
from tests.support.registers import with_timeout
from tests.support.servers.memcached import Memcached
from tests.support.servers.redis import RedisServer
from tests.support.waiting import SOON, until

PROGRAM = Path(__file__).with_name("_burst_costs.py")
KINDS = ("fixed jobs", "entries")
JOBS = sized(1000, 3)
TURNS = sized(5, 1)
FEW_WAITING = sized(200, 15)
MANY_WAITING = sized(2000, 16)
HOUR_MS = 3_600_000
SLOW_JOBS = sized(400, 12)
THREADS = 10
SETTLE_SECONDS = sized(8, 4)
"""Enough for every job to write its record before the tick."""


def full_history() -> bytes:
    rng = random.Random(0)
    last_tick = int(time.time()) // 3600 * HOUR_MS - HOUR_MS
    runs = []
    for age in range(MAX_RUNS):
        tick = last_tick - age * HOUR_MS
        started = tick + rng.randrange(5000)
        runs.append(local_run(started, rng.random(), DONE, iteration=tick, tick=tick, fence=started - 2))
    return encode_runs(runs)


@contextlib.contextmanager
def scheduler(packages: Path, kind: str, url: str, count: int) -> Iterator[Callable[[str], Any]]:
    """Start a process, and yield a function that asks it for a measurement."""
    url = with_timeout(SOON, url)
    name = f"bench-{secrets.token_hex(2)}"
    separator = "/" if kind == "entries" else "-"
    leases = [f"{name}/job{separator}{number}" for number in range(count)]
    history = full_history()
    with contextlib.closing(open_register(url)) as register:
        free(register, f"{name}/job/_source", *leases)
        assert None not in register.swap_many([Swap(history_key(lease), history, None) for lease in leases])

    command = [sys.executable, "-P", str(PROGRAM), kind, url, name, str(count)]
    env = os.environ | {"PYTHONPATH": str(packages)}
    with subprocess.Popen(command, env=env, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as process:

        def measure(what: str) -> Any:
            print(what, file=process.stdin, flush=True)
            return json.loads(process.stdout.readline())

        yield measure


def run_rows(store: str, url: str, kind: str) -> Iterator[Row]:
    """Measure an idle process's memory, and then the runs of jobs that return at once."""
    contenders = {"ours": (ROOT, kind), PREVIOUS: (packages_of(PREVIOUS), kind)}
    if store == "redis":
        contenders["APScheduler"] = (ROOT, "APScheduler")
    with contextlib.ExitStack() as stack:
        processes = {who: stack.enter_context(scheduler(*setup, url, JOBS)) for who, setup in contenders.items()}
        megabytes = {who: measure("resident_bytes") / 10**6 for who, measure in processes.items()}
        turns = [{who: measure("costs_per_run") for who, measure in processes.items()} for _ in range(TURNS)]
    cpu_ms = {who: statistics.median(turn[who]["cpu_ms"] for turn in turns) for who in contenders}
    requests = {who: statistics.median(turn[who]["requests"] for turn in turns) for who in contenders}
    setting = f"{store}, {JOBS:,} {kind}"

    def compare(what: str, costs: dict[str, float], unit: str, other: str, aim: str) -> Row:
        figure = f"{costs['ours']:.2f} / {costs[other]:.2f} {unit}"
        return f"{setting}: {what} / {other}", figure, f"{costs['ours'] / costs[other]:.2f}", aim

    yield compare("idle memory", megabytes, "MB", PREVIOUS, "<= 1.05")
    yield compare("CPU for a run", cpu_ms, "ms", PREVIOUS, "<= 0.85")
    if store == "redis":
        yield compare("CPU for a run", cpu_ms, "ms", "APScheduler", "<= 3")
        figure = f"{requests['ours']:.1f}, and {requests[PREVIOUS]:.1f} in {PREVIOUS}"
        yield f"{setting}: requests / runs", figure, f"{requests['ours']:.1f}", "<= 6"


def ending_row(who: str, packages: Path, kind: str, aim: str) -> Row:
    """Count the function calls that give a free thread to the next job."""
    calls = []
    for count in (MANY_WAITING, FEW_WAITING):
        with Memcached() as server, scheduler(packages, kind, server.url, count) as measure:
            calls.append(measure("calls_per_ending"))
    many, few = calls
    what = f"{who}: calls when a job ends, {MANY_WAITING:,} / {FEW_WAITING} {kind}"
    return what, f"{many:.0f} / {few:.0f} calls", f"{many / few:.2f}", aim


def read_rows() -> Iterator[Row]:
    """Count the records that a burst of slow jobs reads from Redis."""
    durations = random.Random(0)
    done: list[float] = []

    def work() -> None:
        time.sleep(durations.uniform(0.1, 0.5))
        done.append(time.time())

    with RedisServer() as server, contextlib.closing(open_register(server.url)) as register:
        jobs = Scheduler("bench", store=register, threads=THREADS, announce=False)
        due = datetime.now(UTC).replace(microsecond=0) + timedelta(seconds=SETTLE_SECONDS)
        for number in range(SLOW_JOBS):
            jobs.cron(f"{due.second} {due.minute} {due.hour} * * *", name=f"job {number}")(work)
        free(register, *jobs.jobs)
        # Patch the class, because the history is written through a copy of the register.
        counting = patch.object(RedisRegister, "read_batch", autospec=True, side_effect=RedisRegister.read_batch)
        with counting as read_batch, jobs:
            time.sleep(max(0.0, due.timestamp() - time.time() - 0.1))
            read_batch.reset_mock()
            until(lambda: len(done) == SLOW_JOBS)
    reads = sum(len(call.args[1]) for call in read_batch.call_args_list)
    figure = f"{reads} reads, all done after {max(done) - due.timestamp():.1f} s"
    what = f"{SLOW_JOBS} slow jobs due together: reads, with history / runs"
    yield what, figure, f"{reads / SLOW_JOBS:.1f}", "<= 3"


def compile_packages() -> None:
    """Compile both releases, because a process that has to compile its imports keeps more memory."""
    for packages in (ROOT, packages_of(PREVIOUS)):
        for package in ("politics", "election", "discovery"):
            compileall.compile_dir(packages / package, quiet=1)


def rows() -> Iterator[Row]:
    compile_packages()
    with RedisServer() as server:  # `runs` measures fixed jobs on Redis
        yield from run_rows("redis", server.url, "entries")
    for kind in KINDS:
        with Memcached() as server:
            yield from run_rows("memcached", server.url, kind)
        yield ending_row("this checkout", ROOT, kind, "<= 1.2")
    yield ending_row(PREVIOUS, packages_of(PREVIOUS), KINDS[0], "")
    yield from read_rows()
