"""Celery beat processes with a Redis broker."""

import contextlib
import itertools
import os
import sys
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from datetime import datetime, timedelta
from pathlib import Path
from typing import Any

import pytest

from election import look, open_register
from tests.support.processes import Process
from tests.support.servers.redis import RedisServer
from tests.support.waiting import SOON, until

APP = """
import json, os
from celery import Celery
app = Celery("{app}", broker=os.environ["BROKER"])
app.conf.update(
    result_expires=None,
    beat_schedule={{name: {{"task": name, "schedule": step}} for name, step in {steps}.items()}},
    **json.loads(os.environ.get("SETTINGS", "{{}}")),
)
"""
STEPS = {"quick": 0.3, "middle": 0.5, "slow": 1.1}
_apps = (f"shop-{os.getpid()}-{number}" for number in itertools.count(1))
LEADER = "politics.integrations.celery:LeaderScheduler"


class Beats:
    """The beat processes of one test, with their broker and store."""

    def __init__(self, folder: Path, broker: RedisServer, store: str, steps: dict[str, float] = STEPS) -> None:
        self.broker, self.store, self.folder, self.steps = broker, store, folder, steps
        self.app = next(_apps)
        self.running: list[Process] = []
        (self.folder / "shop.py").write_text(APP.format(app=self.app, steps=steps))

    def start(self, *words: str, settings: str = '{"politics_lease_ttl": 1.0}', within: Sequence[str] = ()) -> Process:
        """Start a beat and wait until it is ready. `within` is a command prefix."""
        words = words or ("beat", "-S", LEADER)
        self.running.append(Process(*within, *self.command(*words), env=self.environment(settings)))
        self.running[-1].line("Starting..." if "beat" in words else "ready.")
        return self.running[-1]

    def command(self, *words: str) -> list[str]:
        return [sys.executable, "-m", "celery", "--workdir", str(self.folder), "-A", "shop", *words, "-l", "INFO"]

    def environment(self, settings: str) -> dict[str, str]:
        path = f"{self.folder}{os.pathsep}{Path.cwd()}"
        return {"BROKER": self.broker.url, "POLITICS_STORE": self.store, "SETTINGS": settings, "PYTHONPATH": path}

    def sender(self, *others: Process) -> Process:
        """Wait for a leader that is not one of `others`, and return it."""

        def found() -> Process | None:
            pid = self.leader()
            alive = (beat for beat in self.running if beat.popen.poll() is None and beat not in others)
            return next((beat for beat in alive if beat.popen.pid == pid), None)

        return until(found, "a beat that sends")

    def leader(self) -> int:
        """Return the leader's pid, or 0."""
        patient = f"?timeout={SOON:g}" if self.store.startswith("memcached:") else ""
        with contextlib.closing(open_register(self.store + patient)) as register:
            record = look(register, f"{self.app}.beat")
        return record.pid if record and record.state == "held" else 0

    def ticks(self, name: str) -> list[datetime]:
        return [datetime.fromisoformat(task["politics_tick"]) for task in self.broker.tasks() if task["task"] == name]

    def wait_for_more(self, count: int = 3) -> None:
        enough = len(self.ticks("quick")) + count
        until(lambda: len(self.ticks("quick")) >= enough, f"{count} more ticks")

    def changes(self) -> int:
        """Kill all beats and return the number of leader changes, each of which may duplicate one tick."""
        for beat in self.running:
            beat.kill()
        logs = "".join(beat.result()[1] for beat in self.running)
        return logs.count("is the leader") + logs.count("this beat sends") - 1  # the second is a released version's

    def verify(self, doubles: int, tasks: list[dict[str, Any]] | None = None) -> None:
        """Assert that no tick is missing and that at most `doubles` were duplicated."""
        tasks = tasks or self.broker.tasks()
        ticks = Counter((task["task"], datetime.fromisoformat(task["politics_tick"])) for task in tasks)
        assert sum(count - 1 for count in ticks.values()) <= doubles
        last = max(when for _, when in ticks)
        starts = set()
        for name, step in self.steps.items():
            times = sorted(when for entry, when in ticks if entry == name)
            starts.add(times[0] - timedelta(seconds=step))
            assert times == [times[0] + timedelta(seconds=step) * n for n in range(len(times))]
            assert times[-1] + timedelta(seconds=step) >= last
        assert len(starts) == 1

    def end(self) -> None:
        for beat in self.running:
            if beat.popen.poll() is None and "worker" in beat.popen.args:
                beat.stop()  # also stops its children
            beat.kill()
            print(beat.result()[1])  # pytest shows it after a failure
            assert beat.popen.stdout
            beat.popen.stdout.close()


MakeBeats = Callable[..., Beats]


@pytest.fixture
def broker() -> Iterator[RedisServer]:
    with RedisServer() as server:
        yield server


@pytest.fixture
def make_beats(tmp_path: Path, broker: RedisServer) -> Iterator[MakeBeats]:
    with contextlib.ExitStack() as stack:

        def make(*options: Any) -> Beats:
            beats = Beats(tmp_path, broker, *options)
            stack.callback(beats.end)
            return beats

        yield make
