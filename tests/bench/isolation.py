"""`isolate_runs`: what a run costs, what many runs leave behind, and what a worker without the setting pays."""

import contextlib
import json
import logging
import os
import statistics
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Iterator
from pathlib import Path
from unittest.mock import patch

from election import Event
from election.events import EventKind
from politics.runtime.processes.watchdog import children_of
from tests.bench import sized
from tests.bench._empty_job import EmptyJob
from tests.bench.election import Row

RUNS = sized(200, 3)
MAX_RUN_SECONDS = 60.0

ONE_RUN = """
import json, logging, sys, threading

STARTS = ("subprocess.Popen", "os.fork", "os.posix_spawn", "os.system")
MACHINERY = ("politics.worker.isolated.", "politics.runtime.processes.deadline_guard", "multiprocessing")
started = []
sys.addaudithook(lambda name, _: name in STARTS and started.append(name))

from election.events import EventKind
from tests.bench._empty_job import EmptyJob

logging.disable(logging.WARNING)
done = threading.Event()
worker = EmptyJob(store="memory://", isolate_runs=sys.argv[1] == "True")
worker.on_event = lambda event: event.kind is EventKind.SLOT_DONE and done.set()
with worker:
    assert done.wait(60)
imported = [name for name in sys.modules if name.startswith(MACHINERY)]
print(json.dumps({"modules of isolation imported": len(imported), "processes started": len(started)}))
"""


def cpu_seconds() -> float:
    """Return the CPU time of this process and of its children that have ended."""
    times = os.times()
    return time.process_time() + times.children_user + times.children_system


class Stopwatch:
    """Collects the elapsed time and the CPU time of a repeated action."""

    def __init__(self) -> None:
        self.elapsed: list[float] = []
        self.cpu: list[float] = []

    def start(self) -> None:
        self._started_at = time.perf_counter()
        self._cpu_before = cpu_seconds()

    def stop(self) -> None:
        self.elapsed.append(time.perf_counter() - self._started_at)
        self.cpu.append(cpu_seconds() - self._cpu_before)


def resources(folder: Path) -> dict[str, set[object]]:
    """Return everything that a run might leak. `folder` is the directory for temporary files."""
    return {
        "descriptors": set(os.listdir("/proc/self/fd")),
        "files": set(folder.rglob("*")),
        "zombies and other children": set(children_of(os.getpid())),
    }


class Measurement:
    """Times `RUNS` runs from a worker's events. The baseline follows each, so that load affects both equally."""

    def __init__(self, folder: Path) -> None:
        self.runs = Stopwatch()
        self.imports = Stopwatch()
        self.leaks: dict[str, int] = {}
        self.finished = threading.Event()
        self._folder = folder
        self._before: dict[str, set[object]] = {}

    def on_event(self, event: Event) -> None:
        if self.finished.is_set():
            return
        match event.kind:
            case EventKind.SLOT_STARTED:
                self._before = self._before or resources(self._folder)
                self.runs.start()
            case EventKind.SLOT_DONE:
                self.runs.stop()
                self._after_run()
            case EventKind.SLOT_FAILED:
                self.finished.set()

    def _after_run(self) -> None:
        after = resources(self._folder)  # before the baseline, because `subprocess` reaps forgotten children
        self.leaks = {kind: len(found - self._before[kind]) for kind, found in after.items()}
        self.imports.start()
        subprocess.run([sys.executable, "-c", f"import {EmptyJob.__module__}"], check=True)
        self.imports.stop()
        if len(self.runs.elapsed) >= RUNS:
            self.finished.set()


def is_error(record: logging.LogRecord) -> bool:
    return record.levelno >= logging.ERROR


@contextlib.contextmanager
def cached_bytecode() -> Iterator[None]:
    """Give new processes a bytecode cache, as an installation has. Compiling on both sides would flatter the ratio."""
    with (
        tempfile.TemporaryDirectory() as cache,
        patch.dict(os.environ, PYTHONPYCACHEPREFIX=cache, PYTHONDONTWRITEBYTECODE=""),
    ):
        yield


def measure() -> Measurement:
    with (
        tempfile.TemporaryDirectory() as folder,
        patch.dict(os.environ, TMPDIR=folder, RUNTIME_DIRECTORY=folder),
        patch.object(tempfile, "tempdir", folder),
        patch.object(logging.getLogger("politics"), "filters", [is_error]),  # each run overruns its iteration
    ):
        measurement = Measurement(Path(folder))
        worker = EmptyJob(store="memory://", isolate_runs=True)
        worker.on_event = measurement.on_event
        with worker:
            measurement.finished.wait(RUNS * MAX_RUN_SECONDS)
    assert len(measurement.imports.elapsed) == RUNS, "a run or its baseline failed"
    return measurement


def machinery_used(*, isolate_runs: bool) -> dict[str, int]:
    """Count what a new process imports and starts for one run."""
    return json.loads(subprocess.check_output([sys.executable, "-c", ONE_RUN, str(isolate_runs)]))


def ratio_row(what: str, run: float, baseline: float, aim: str) -> Row:
    figure = f"{run * 1e3:.0f} ms against {baseline * 1e3:.0f} ms"
    return f"isolation: {what} / a process that imports its module", figure, f"{run / baseline:.2f}", aim


def rows() -> Iterator[Row]:
    with cached_bytecode():
        with_setting = machinery_used(isolate_runs=True)  # also fills the cache
        assert all(with_setting.values()), "the probe does not notice an isolated run"
        measurement = measure()
    runs = measurement.runs
    imports = measurement.imports
    yield ratio_row("an empty job", statistics.median(runs.elapsed), statistics.median(imports.elapsed), "<= 1.2")
    yield ratio_row("CPU of an empty job", statistics.mean(runs.cpu), statistics.mean(imports.cpu), "")
    for kind, count in measurement.leaks.items():
        yield f"isolation: {kind} left after {RUNS} runs", str(count), str(count), "<= 0"
    for what, count in machinery_used(isolate_runs=False).items():
        yield f"isolation: {what} without the setting", str(count), str(count), "<= 0"
