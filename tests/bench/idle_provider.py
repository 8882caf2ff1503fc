"""The CPU time of an idle provider with 500 services in a store, against the previous release.

A provider signs its services again once a minute. Both releases run side by side for that minute.
"""

import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from subprocess import check_output

from discovery.registry.offer import SIGNATURE_REFRESH_SECONDS
from tests.bench import sized
from tests.bench.election import Row
from tests.released import PREVIOUS, packages_of
from tests.support.processes import ROOT
from tests.support.servers.memcached import Memcached

SERVICES = sized(500, 2)
PERIOD_SECONDS = sized(SIGNATURE_REFRESH_SECONDS, 0.5)
PROGRAM = f"""
import sys, time
from discovery import Registry

with Registry("bench", store=sys.argv[1], interfaces=["127.0.0.1"], secret="the benchmark's secret") as registry:
    halfway = time.monotonic() + {PERIOD_SECONDS} / 2
    for number in range({SERVICES}):
        registry.register(f"Service{{number}}", dict, shared=True)
    time.sleep(max(0, halfway - time.monotonic()))  # so that the signing falls in the middle of the measurement
    before = time.process_time()
    time.sleep({PERIOD_SECONDS})
    print(time.process_time() - before)
"""
"""Imports the packages in its working directory, and prints the CPU seconds of one period."""


def cpu_seconds(packages: Path) -> float:
    with Memcached() as server:
        return float(check_output([sys.executable, "-c", PROGRAM, server.url], cwd=packages))


def rows() -> Iterator[Row]:
    with ThreadPoolExecutor() as pool:
        baseline, current = pool.map(cpu_seconds, [packages_of(PREVIOUS), ROOT])
    what = f"an idle provider of {SERVICES} signed services, CPU a minute / that of {PREVIOUS}"
    yield what, f"{1000 * current:.0f} ms / {1000 * baseline:.0f} ms", f"{current / baseline:.2f}", "<= 1.1"
