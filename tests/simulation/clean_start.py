"""A world whose store is an SQLite file that gets deleted, and the breakages of the clean start (rule 5).

The first request after a deletion creates a new file. A process holds a kernel lock from its first write until it
exits, and the new file has a *clean start* if no process holds that lock. Its first election then skips the wait.
"""

from collections.abc import Callable
from dataclasses import replace
from typing import Any

from election import LeaseTerm
from tests.simulation.breakages import SHORT_SECONDS, Breakage
from tests.simulation.store import TTL, Link, Store
from tests.simulation.threads import Process
from tests.simulation.world import Fault, World

FILE_FAULTS = ("delete", "delete", "reinstall", "reinstall", "pause", "pause", "slow", "kill", "stop", "resign", "fork")
"""Faults on one host. `delete` removes the file under live processes, and `reinstall` kills all workers first."""


class FileLink(Link):
    """A connection that creates a missing file, and takes the writer's lock before it writes."""

    world: "FileWorld"

    def swap(self, name: str, data: bytes, expected: Any) -> Any:
        self.world.writers.add(self.process)
        return super().swap(name, data, expected)

    def started_clean(self) -> bool:
        return bool(self._request(lambda _store: self.world.clean_start))

    def _request(self, work: Callable[[Store], Any]) -> Any:
        def open_and_run(store: Store) -> Any:
            self.world.open_file(self.process)
            return work(store)

        return super()._request(open_and_run)


class FileWorld(World):
    """A world that starts without a file, and may lose it at any moment."""

    link = FileLink

    def __init__(self, *args: Any, **options: Any) -> None:
        super().__init__(*args, **options)
        self.writers: set[Process] = set()
        self.file_exists = self.clean_start = False
        self.deletions = self.unclean_starts = self.skipped_waits = 0
        self.store.generation = "g0"

    def inject(self, fault: Fault) -> None:
        if fault.kind == "reinstall":
            for _ in range(len(self.workers)):  # they restart one by one, so the first is often the only writer
                super().inject(replace(fault, kind="kill", who=0, seconds=fault.seconds * self.rng.random()))
        super().inject(fault)
        if fault.kind in ("delete", "reinstall"):
            self.lose(fault)

    def lose_cells(self, fault: Fault) -> None:
        """Delete the file."""
        self.deletions += 1
        self.file_exists = False
        self.store.restore({}, f"g{self.deletions}", self.now)

    def open_file(self, process: Process) -> None:
        """Create the file if it is missing."""
        if not self.file_exists:
            self.file_exists, self.store.started = True, self.now
            self.clean_start = not self.may_have_writers(process)
            self.unclean_starts += not self.clean_start

    def may_have_writers(self, creator: Process) -> bool:
        """Return whether a live process holds the writer's lock. That includes `creator` and paused processes."""
        return any(process.alive for process in self.writers)

    def claim(self, process: Process, term: LeaseTerm) -> None:
        super().claim(process, term)
        self.skipped_waits += self.clean_start and self.now - self.store.started < TTL


def ignores_own_lock(self: FileWorld, creator: Process) -> bool:
    return any(process.alive for process in self.writers - {creator})


def breakage(what: str, may_have_writers: Callable[[FileWorld, Process], bool]) -> Breakage:
    patches = ((FileWorld, "may_have_writers", may_have_writers),)
    return Breakage("5", what, patches, FILE_FAULTS, FileWorld, SHORT_SECONDS)


CAUGHT = (
    breakage("every new file has a clean start", lambda _world, _creator: False),
    breakage("the creator of a new file ignores its own lock", ignores_own_lock),
)
