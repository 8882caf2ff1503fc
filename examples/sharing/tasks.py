"""Distribute a directory of task files: each goes to one process, and is deleted when done.

    mkdir tasks; for n in 1 2 3 4 5 6; do echo "task $n" > tasks/$n.task; done
    politics share examples/sharing/tasks.py --store local://     # in several terminals; kill any of them

The directory is `$TASKS_FOLDER` (default `tasks`). Every host that may become the server needs it, e.g. over NFS.

The server's memory is lost when it dies, so the directory is the source of truth: the next server starts from the
remaining files. If a worker dies, its task is reassigned after a minute. Tasks therefore run at least once.
"""

import os
import threading
import time
from collections.abc import Callable
from pathlib import Path

from discovery.errors import ConnectionLost

REASSIGN_AFTER_SECONDS = 60.0
"""An unfinished task is reassigned after this long."""


class Tasks:
    """The task files in a directory. Each remote call runs in its own thread."""

    def __init__(self, directory: Path) -> None:
        self._directory, self._lock = directory, threading.Lock()
        self._assigned_at: dict[str, float] = {}  # when each task was assigned

    def next(self) -> tuple[str, str] | None:
        """Return the name and text of an unassigned task, or None."""
        with self._lock:
            now = time.monotonic()
            for path in sorted(self._directory.glob("*.task")):
                if now - self._assigned_at.get(path.name, now - REASSIGN_AFTER_SECONDS) >= REASSIGN_AFTER_SECONDS:
                    self._assigned_at[path.name] = now
                    return path.name, path.read_text()
        return None

    def done(self, name: str) -> None:
        """Remove a task."""
        with self._lock:
            (self._directory / Path(name).name).unlink(missing_ok=True)
            self._assigned_at.pop(name, None)


def server() -> Tasks:
    return Tasks(Path(os.environ.get("TASKS_FOLDER", "tasks")))


def client(tasks: Tasks) -> None:
    while task := retry(tasks.next):
        name, text = task
        print(f"process {os.getpid()} works on {name}: {text.strip()}", flush=True)
        time.sleep(0.2)
        retry(tasks.done, name)


def retry[T](method: Callable[..., T], *args: object) -> T:
    """Retry a call until it succeeds. It may run twice if the server dies, so the method must tolerate that."""
    while True:
        try:
            return method(*args)
        except ConnectionLost as exc:
            print(exc, flush=True)
