"""What async jobs under `async with jobs:` cost the application's event loop, beside APScheduler's `AsyncIOScheduler`.

Only the CPU time of the loop's own thread counts. `bursts` measures the whole process.

If anything keeps a run's context, the run searches all tasks for leftovers.
"""

import contextlib
import json
import sys
from collections.abc import Iterator

from election import open_register
from tests.bench import sized
from tests.bench._loop_costs import GROUP
from tests.bench.election import Row, free, memcached
from tests.support.processes import ROOT, run

JOBS = sized(50, 2)
RUNS = sized(1000, 2)
IDLE_TASKS = sized(10_000, 10)
PATIENCE_SECONDS = 600


def measure(scheduler: str, runs: int, idle_tasks: int = 0, job: str = "job") -> dict[str, float]:
    """Measure in a new process, on a new store."""
    with memcached() as port:
        url = f"memcached://127.0.0.1:{port}"
        with contextlib.closing(open_register(url)) as register:
            free(register, *(f"{GROUP}/job-{number}" for number in range(JOBS)))
        arguments = map(str, (scheduler, url, JOBS, runs, idle_tasks, job))
        output = run(sys.executable, "-m", "tests.bench._loop_costs", *arguments, cwd=ROOT, seconds=PATIENCE_SECONDS)
    return json.loads(output)


def cpu_row(what: str, idle_tasks: int, job: str = "job", aim: str = "") -> Row:
    ours = measure("politics", RUNS, idle_tasks, job)["cpu_ms"]
    theirs = measure("APScheduler", RUNS, idle_tasks, job)["cpu_ms"]
    return f"{what} / APScheduler", f"{ours:.0f} ms / {theirs:.0f} ms", f"{ours / theirs:.1f}", aim


def rows() -> Iterator[Row]:
    yield cpu_row(f"{RUNS:,} async runs, CPU of the application's loop", 0, aim="<= 3")
    yield cpu_row(f"the same beside {IDLE_TASKS:,} idle tasks", IDLE_TASKS)
    yield cpu_row("the same, if each run leaves a callback behind", IDLE_TASKS, "job_with_callback")

    memory = measure("politics", 2 * RUNS)
    before, after = memory["blocks_before"], memory["blocks_after"]
    what = f"live memory blocks after {2 * RUNS:,} async runs / before"
    yield what, f"{after:,} / {before:,}", f"{after / before:.3f}", "<= 1.01"
