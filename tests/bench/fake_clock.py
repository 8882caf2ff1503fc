"""What simulated time costs in CPU: `fast_forward` against `advance`, and `advance` against the previous release."""

import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from datetime import UTC, datetime
from pathlib import Path

from politics import Scheduler, Term, TokenWorker
from politics.testing import Rehearsal
from tests.bench import sized
from tests.bench.election import Row
from tests.released import PREVIOUS, packages_of
from tests.support.processes import ROOT

START = datetime(2030, 3, 15, tzinfo=UTC)
"""A month from here crosses the change to DST."""
DAYS = sized(31, 1)
SAMPLE_SECONDS = sized(600, 10)
ROUNDS = sized(4, 1)
SCHEDULES = ["30 2 * * *", "0 3 * * *", "0 6 * * 1", "0 4 1 * *", "0 18 * * 1-5"]
ADVANCE_PROGRAM = """
import sys
import time

from politics import TokenWorker
from politics.testing import Rehearsal

class Nightly(TokenWorker):
    group = "nightly"
    schedule = "30 2 * * *"
    timezone = "Europe/Berlin"

    def perform(self, term):
        pass

with Rehearsal() as test:
    test.clock.advance(2 * 3600)  # past today's tick
    test.two_workers(Nightly)
    test.clock.advance(1)
    started = time.process_time()
    test.clock.advance(float(sys.argv[1]))
    print(time.process_time() - started)
"""


class Nightly(TokenWorker):
    group = "nightly"
    schedule = SCHEDULES[0]
    timezone = "Europe/Berlin"

    def perform(self, term: Term) -> None:
        pass


def nightly_worker() -> type[Nightly]:
    return Nightly


def five_jobs() -> Scheduler:
    jobs = Scheduler("shop", timezone="Europe/Berlin")
    for number, expression in enumerate(SCHEDULES):
        jobs.cron(expression, name=f"job{number}")(lambda: None)
    return jobs


def cpu_per_hour(workload: Callable[[], object], method: str, seconds: float) -> float:
    """Return the CPU seconds for each simulated hour, when this method of the clock runs two hosts for `seconds`."""
    with Rehearsal() as test:
        test.clock.advance_to(START)
        test.two_workers(workload())
        test.clock.advance(1)  # the first election
        started = time.process_time()
        getattr(test.clock, method)(seconds)
        return (time.process_time() - started) * 3600 / seconds


def month_row(name: str, workload: Callable[[], object]) -> Row:
    """A month of `advance` would take far too long, so it is extrapolated."""
    hours = DAYS * 24
    advanced = cpu_per_hour(workload, "advance", ROUNDS * SAMPLE_SECONDS) * hours
    skipped = cpu_per_hour(workload, "fast_forward", hours * 3600) * hours
    return (
        f"fake clock: {DAYS} days of {name}, CPU of advance over fast_forward",
        f"{advanced / 60:.0f} min, {skipped:.1f} s",
        f"{advanced / skipped:.0f}",
        ">= 400",
    )


def advance_in_subprocess(packages: Path) -> float:
    """Return the CPU seconds for an hour of `advance` with the packages in this directory."""
    command = [sys.executable, "-c", ADVANCE_PROGRAM, str(SAMPLE_SECONDS)]
    done = subprocess.run(command, cwd=packages, check=True, stdout=subprocess.PIPE)  # `-c` imports from `cwd`
    return float(done.stdout) * 3600 / SAMPLE_SECONDS


def hour_row() -> Row:
    current = 0.0
    released = 0.0
    for _ in range(ROUNDS):  # alternate, because a machine's speed varies
        current += advance_in_subprocess(ROOT) / ROUNDS
        released += advance_in_subprocess(packages_of(PREVIOUS)) / ROUNDS
    return (
        f"fake clock: an hour of advance with a nightly worker, CPU against {PREVIOUS}",
        f"{current:.1f} s, {released:.1f} s",
        f"{current / released:.2f}",
        "<= 1.1",
    )


def rows() -> Iterator[Row]:
    yield month_row("a nightly worker", nightly_worker)
    yield month_row("five scheduled jobs", five_jobs)
    yield hour_row()
