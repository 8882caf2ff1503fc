"""Hosts that run `programs/ways_in.py` under a service manager, and the ledger that its job writes."""

import contextlib
import os
import shutil
import signal
import subprocess
import sys
import time
import uuid
from collections.abc import Callable, Collection
from dataclasses import dataclass
from pathlib import Path
from typing import NamedTuple

from tests.support.interleaving import Entry
from tests.support.processes import ROOT, run
from tests.support.waiting import DEADLINE, until

GRACE_SECONDS = 3.0
RESTART_SECONDS = 1.0
"""The least time between two starts of a host's program."""


@dataclass(frozen=True)
class WayIn:
    """A way to run the job.

    Args:
        name: what `programs/ways_in.py` calls it.
        arguments: those of `python`. They may refer to `{name}`, `{lease}`, `{grace}` and `{python}`.
        lease: the name of the job's lease.
        parts: the number of shards or buckets.
    """

    name: str
    arguments: str
    lease: str = "{name}"
    parts: int = 1


class Step(NamedTuple):
    """A line of the ledger. `kind` is `begin` or `end` for an item, and `done` for the whole run."""

    entry: Entry
    kind: str


class Fleet(contextlib.AbstractContextManager["Fleet"]):
    """The hosts of one test. A host's program is restarted while the test waits, until it is stopped."""

    def __init__(self, folder: Path, way: WayIn, lease_seconds: float) -> None:
        self.way = way
        self.name = f"job-{uuid.uuid4().hex[:8]}"
        self._folder = folder
        self._lease_seconds = lease_seconds
        self._stores = dict[str, str]()
        """The store's URL for each host that should be running."""
        self._processes = dict[str, subprocess.Popen[bytes]]()
        self._started_at = dict[str, float]()
        shutil.copy(ROOT / "tests" / "support" / "programs" / "ways_in.py", folder / "app.py")
        (folder / "ledger").touch()

    def __exit__(self, *_: object) -> None:
        for process in self._processes.values():
            with contextlib.suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)
            process.wait(DEADLINE)
        for log in sorted(self._folder.glob("*.log")):
            print(log.name, log.read_text(), sep="\n")  # pytest shows it after a failure

    def start(self, host: str, store: str) -> None:
        self._stores[host] = store
        self._restart_exited()

    def stop(self, host: str) -> None:
        """Send SIGTERM to a host's main process, and wait for it to exit."""
        del self._stores[host]
        self._processes[host].terminate()
        self.wait_for(lambda: self._processes[host].poll() is not None, f"{host} to exit")

    def enqueue(self, store: str) -> None:
        code = "import app; app.task.later()"
        run(sys.executable, "-c", code, cwd=self._folder, env=self._environment("operator", store))

    def has_loaded(self, host: str) -> bool:
        return (self._folder / f"{host}.loaded").exists()

    def ledger(self) -> list[Step]:
        lines = [line.split() for line in (self._folder / "ledger").read_text().split("\n")[:-1]]
        return [Step(Entry(part, host, run), kind) for part, host, run, kind in lines]

    def wait_for(self, condition: Callable[[], object], what: str) -> None:
        def check() -> object:
            self._restart_exited()
            return condition()

        until(check, what)

    def wait_for_work(self, hosts: Collection[str], parts: Collection[str], items: int = 1) -> None:
        """Wait until these hosts have finished that many more items of each part."""
        known = len(self.ledger())

        def has_worked() -> bool:
            ends = [entry.work for entry, kind in self.ledger()[known:] if kind == "end" and entry.host in hosts]
            return all(ends.count(part) >= items for part in parts)

        self.wait_for(has_worked, f"{sorted(hosts)} to work on {sorted(parts)}")

    def let_pass(self, *, leases: float) -> None:
        end = time.monotonic() + leases * self._lease_seconds
        self.wait_for(lambda: time.monotonic() >= end, "time to pass")

    def finish(self) -> None:
        """Let the job run out of items, and wait until each part that was begun is done."""
        before = self.ledger()
        (self._folder / "finish").touch()

        def is_done() -> bool:
            done = {entry.work for entry, kind in self.ledger()[len(before) :] if kind == "done"}
            return done >= {step.entry.work for step in before}

        self.wait_for(is_done, "the job to finish")

    def _restart_exited(self) -> None:
        for host, store in self._stores.items():
            if host in self._processes:
                is_due = time.monotonic() >= self._started_at[host] + RESTART_SECONDS
                if not is_due or self._processes[host].poll() is None:
                    continue
            self._started_at[host] = time.monotonic()
            self._processes[host] = self._launch(host, store)

    def _launch(self, host: str, store: str) -> subprocess.Popen[bytes]:
        values = {"name": self.name, "lease": self._lease_seconds, "grace": GRACE_SECONDS, "python": sys.executable}
        command = [sys.executable, *(word.format(**values) for word in self.way.arguments.split())]
        with (self._folder / f"{host}.log").open("a") as log:
            return subprocess.Popen(
                command,
                cwd=self._folder,
                env=self._environment(host, store),
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                start_new_session=True,
            )

    def _environment(self, host: str, store: str) -> dict[str, str]:
        return os.environ | {
            "WAY_IN": self.way.name,
            "NAME": self.name,
            "HOST": host,
            "HOME": str(self._folder),
            "PARTS": str(self.way.parts),
            "LEASE_SECONDS": str(self._lease_seconds),
            "GRACE_SECONDS": str(GRACE_SECONDS),
            "POLITICS_STORE": store,
        }
