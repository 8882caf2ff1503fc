"""The CPU time of one poll of 1,000 jobs on ZooKeeper, against release 0.9.0. A `Scheduler` polls every second."""

import contextlib
import statistics
import sys
from collections.abc import Iterator

from election import open_register
from election.register import Swap
from tests.bench import sized
from tests.bench.election import Row
from tests.bench.stores import serving
from tests.hosts.kinds import KINDS
from tests.released import packages_of
from tests.support.processes import ROOT, run
from tests.support.registers import with_timeout
from tests.support.waiting import SOON

BASELINE = "0.9.0"
JOBS = sized(1000, 2)
NAMES = [f"bench/job-{number}" for number in range(JOBS)]
RECORD = b"x" * 260
"""As long as an idle job's record."""
ROUNDS = sized(7, 1)
POLLS = sized(11, 1)
PROGRAM = """
import statistics, sys, time
from election import open_register

url, polls, *names = sys.argv[1:]
register = open_register(url)
register.identity()
costs = []
for _ in range(int(polls)):
    before = time.process_time()
    assert None not in register.versions(names)
    costs.append(time.process_time() - before)
register.close()
print(statistics.median(costs))
"""
"""Imports the packages in its working directory, and prints the CPU seconds of a poll."""


def rows() -> Iterator[Row]:
    folders = (packages_of(BASELINE), ROOT)
    costs = {folder: list[float]() for folder in folders}
    with serving(KINDS["zookeeper"]) as (url, _):
        patient_url = with_timeout(SOON, url)
        with contextlib.closing(open_register(patient_url)) as register:
            register.swap_many([Swap(name, RECORD, None) for name in NAMES])
        for _ in range(ROUNDS):
            for folder in folders:  # in turns, so that a change in the host's load affects both
                output = run(sys.executable, "-c", PROGRAM, patient_url, str(POLLS), *NAMES, cwd=folder)
                costs[folder].append(float(output))
    baseline, current = (statistics.median(costs[folder]) for folder in folders)
    figure = f"{1000 * current:.0f} ms / {1000 * baseline:.0f} ms"
    yield f"zookeeper: one poll of {JOBS:,} jobs, CPU / that of 0.9.0", figure, f"{current / baseline:.2f}", "<= 0.67"
