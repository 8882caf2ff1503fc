"""The CPU load of a scheduler with 1,000 idle jobs on ZooKeeper, against the previous release."""

import contextlib
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

from election import open_register
from tests.bench import sized
from tests.bench.election import Row, free
from tests.bench.idle_jobs import JOBS, NAMES, START_SECONDS, has_settled
from tests.released import PREVIOUS, packages_of
from tests.support.processes import ROOT
from tests.support.registers import with_timeout
from tests.support.servers.zookeeper import ZooKeeper
from tests.support.waiting import SOON, until

SAMPLES = sized(5, 1)
"""Their median counts, because at first a scheduler goes through its records once more."""
SAMPLE_SECONDS = sized(5, 1)
PROGRAM = f"""
import statistics, sys, time
from politics import Scheduler

url, *names = sys.argv[1:]
jobs = Scheduler("bench", store=url, announce=False)
for name in names:
    jobs.cron("0 3 1 1 *", name=name)(lambda: None)
with jobs:
    sys.stdin.read()
    costs = []
    for _ in range({SAMPLES}):
        before = time.process_time()
        time.sleep({SAMPLE_SECONDS})
        costs.append(time.process_time() - before)
print(statistics.median(costs) / {SAMPLE_SECONDS})
"""
"""Imports the packages in its working directory. Once its stdin is closed, it measures its share of a core."""


def share_of_a_core(packages: Path, url: str) -> float:
    patient_url = with_timeout(SOON, url)
    leases = [f"bench/{name}" for name in NAMES]
    command = [sys.executable, "-c", PROGRAM, patient_url, *NAMES]
    with contextlib.closing(open_register(patient_url)) as register:
        free(register, *leases)
        with subprocess.Popen(command, cwd=packages, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
            until(lambda: has_settled(register, leases), "every job to write its record", seconds=START_SECONDS)
            output, _ = process.communicate()
    return float(output)


def rows() -> Iterator[Row]:
    with ZooKeeper() as server:
        baseline = share_of_a_core(packages_of(PREVIOUS), server.url)
        current = share_of_a_core(ROOT, server.other_url)
    what = f"zookeeper: {JOBS:,} idle jobs, CPU / that of {PREVIOUS}"
    yield what, f"{current:.1%} / {baseline:.1%} of a core", f"{current / baseline:.2f}", "<= 1.1"
