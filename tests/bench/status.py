"""How long `politics status` takes with two workers, against the previous release. That includes starting Python."""

import compileall
import contextlib
import os
import secrets
import shutil
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path

from tests.bench import sized
from tests.bench.election import Row
from tests.released import PREVIOUS, unpack
from tests.support.processes import ROOT, python
from tests.support.servers.memcached import Memcached
from tests.support.waiting import until

PAIRS = sized(21, 1)
WORKER = """
import sys
from politics import TokenWorker
TokenWorker(group=sys.argv[1], store=sys.argv[2], iteration_length=600, lease_ttl=3).process(lambda: None)
"""


def install_both(release: str, folder: Path) -> tuple[Path, Path]:
    """Return the directories of a release and of this tree, both compiled as an installer would leave them."""
    baseline = unpack(release, folder / "baseline")
    current = folder / "current"
    for package in ("politics", "election", "discovery"):
        shutil.copytree(ROOT / package, current / package)
    compileall.compile_dir(folder, quiet=1)
    return baseline, current


def status(packages: Path, *words: str) -> str:
    """Return the output of the `politics status` in the directory `packages`."""
    command = [sys.executable, "-m", "politics", "status", *words]
    environment = os.environ | {"PYTHONPATH": str(packages)}
    return subprocess.run(command, cwd=packages, env=environment, capture_output=True, text=True, check=True).stdout


def seconds_of_status(packages: Path, *words: str) -> float:
    started = time.perf_counter()
    status(packages, *words)
    return time.perf_counter() - started


def cpu_seconds_of_children() -> float:
    times = os.times()
    return times.children_user + times.children_system


def compare(what: str, baseline: Path, current: Path, words: tuple[str, ...], aim: str) -> Row:
    """Run the two versions in pairs, so that background load affects both equally."""
    times = []
    cpu_times = []
    ratios = []
    for _ in range(PAIRS):
        before = seconds_of_status(baseline, *words)
        cpu_before = cpu_seconds_of_children()
        times.append(seconds_of_status(current, *words))
        cpu_times.append(cpu_seconds_of_children() - cpu_before)
        ratios.append(times[-1] / before)
    figure = f"{statistics.median(times) * 1000:.0f} ms, with {statistics.median(cpu_times) * 1000:.0f} ms of CPU"
    return what, figure, f"{statistics.median(ratios):.2f}", aim


def rows() -> Iterator[Row]:
    group = f"bench-{secrets.token_hex(4)}"
    with contextlib.ExitStack() as stack:
        baseline, current = install_both(PREVIOUS, Path(stack.enter_context(tempfile.TemporaryDirectory())))
        store = stack.enter_context(Memcached()).url
        for _ in range(2):
            stack.enter_context(python(WORKER, group, store))

        def has_leader_and_standby() -> bool:
            shown = status(current, group, "--store", store)
            return shown.count(" standby\n") == 1 and "no leader" not in shown

        until(has_leader_and_standby)
        yield compare(f"politics status, two workers / {PREVIOUS}", baseline, current, ("--store", store), "<= 1.1")
        check = ("--check", group, "--store", store)
        yield compare(f"status --check, which listens for 1 s / {PREVIOUS}", baseline, current, check, "")
