"""Stages one situation on one type of store, and compares what an operator sees with what has really happened.

Each function in `SITUATIONS` is a row of the table, and each view is a column.
"""

import contextlib
import ctypes
import functools
import json
import os
import random
import re
import subprocess
import sys
import tempfile
import urllib.request
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from tests.hosts.network import Host, Network
from tests.hosts.own_stores import STORES, OwnStore, Sentinel
from tests.support import warm
from tests.support.processes import Process, running
from tests.support.waiting import DEADLINE, until

GROUP = "mailer"
OPERATOR_HOST = "web1"
FIRST_PORT, OTHER_FIRST_PORT = 7000, 8000
OK, CRITICAL = 0, 2
SETTLE_SECONDS = 40.0
"""How long a view may take to become right."""
WORKER = """
import os, pathlib, sys
from politics import TokenWorker
group, outcome, last_run = sys.argv[1:]

def job():
    pathlib.Path(last_run).write_text(str(os.getpid()))
    if outcome == "fails":
        raise RuntimeError("the mail server is down")

TokenWorker(group=group, sticky=True, iteration_length=2, lease_ttl=6).process(job)
"""


class Machine:
    """A host with its own disk, store and workers.

    The operator's host is the one that this process looks from, and its programs start in the fork server. Any other
    host mounts its disk over the operator's, so that a path names a different file on each.
    """

    def __init__(self, host: Host, folder: Path, stack: contextlib.ExitStack) -> None:
        self._host = host
        self._stack = stack
        self._disk = folder / host.name
        self._mount_point = folder / OPERATOR_HOST
        self._last_run = self._disk / "last run"
        self._disk.mkdir()
        self._page: dict[str, Any] = {}
        self.workers: list[Process] = []

    def enter(self) -> None:
        """Move the calling thread, and the threads and processes that it starts from now on, to this host."""
        with Path("/run/netns", self._host.name).open() as namespace:
            assert ctypes.CDLL(None).setns(namespace.fileno(), 0) == 0

    def start_store(self, kind: str, first_port: int = FIRST_PORT) -> OwnStore:
        """Start the store that everything on this host uses."""
        self.enter()
        self.store = STORES[kind](first_port, self._disk, self._mount_point)
        self._stack.callback(self.store.close)
        self.store.create()
        return self.store

    def start_workers(self, count: int, group: str = GROUP, outcome: str = "succeeds") -> None:
        for _ in range(count):
            self.workers.append(self._start("-c", WORKER, group, outcome, str(self._last_run)))

    def start_dashboard(self) -> None:
        self._dashboard = self._start("-m", "politics", "dashboard", GROUP, "--port", "0")

    def next_dashboard_update(self) -> dict[str, Any]:
        """Wait for the dashboard's next message, and return all parts of its page."""
        message = next(line for line in self._events if line.startswith(b"data: "))
        self._page |= json.loads(message.removeprefix(b"data: "))["parts"]
        return self._page

    @functools.cached_property
    def _events(self) -> Iterator[bytes]:
        url = self._dashboard.line("dashboard on ").partition("dashboard on ")[2]
        return self._stack.enter_context(urllib.request.urlopen(f"{url.rstrip('/')}/events", timeout=DEADLINE))

    def politics(self, *words: str) -> subprocess.CompletedProcess[str]:
        command = self._python("-m", "politics", *words)
        environment = os.environ | {"POLITICS_STORE": self.store.url}
        return warm.run(command, env=environment, capture_output=True, text=True, timeout=DEADLINE)

    def leader(self) -> int:
        """Return the PID of the worker that has last run the job on this host, waiting for one if necessary."""
        logs = [worker.lines for worker in self.workers]  # shown if none runs
        return int(until(lambda: self._last_run.exists() and self._last_run.read_text(), ("a run", logs)))

    def forget_runs(self) -> None:
        self._last_run.unlink()

    def _start(self, *arguments: str) -> Process:
        return self._stack.enter_context(running(*self._python(*arguments), env={"POLITICS_STORE": self.store.url}))

    def _python(self, *arguments: str) -> list[str]:
        if self._host.name == OPERATOR_HOST:
            return [sys.executable, *arguments]
        mount_disk = ["sh", "-c", f'mount --bind {self._disk} {self._mount_point} && exec "$@"', "sh"]
        return [*self._host.within, *mount_disk, sys.executable, *arguments]


@dataclass(frozen=True)
class Truth:
    """What has really happened, as each view must put it.

    Attributes:
        problem: the reason of the worst problem; empty if all is well.
        label: a pattern for the group's state in the table.
        leading: the machines on which a worker leads; None if that changes all the time or cannot be known.
        advice: words that the check must contain.
        has_restarted: whether the store may be called restarted.
    """

    problem: str
    label: str
    leading: list[Machine] | None = None
    advice: str = ""
    has_restarted: bool = False

    def leaders(self) -> set[int]:
        return {machine.leader() for machine in self.leading or ()}


# The situations. The operator is on `web1`, whose store and dashboard are already running.


def healthy(web1: Machine, web2: Machine, kind: str) -> Truth:
    web1.start_workers(2)
    return Truth("", "idle|running", [web1])


def one_url(web1: Machine, web2: Machine, kind: str) -> Truth:
    web2.start_store(kind)
    web1.start_workers(1)
    web2.start_workers(1)
    return Truth("split", "split", [web1, web2], advice="one server")


def different_urls(web1: Machine, web2: Machine, kind: str) -> Truth:
    web2.start_store(kind, OTHER_FIRST_PORT)
    web1.start_workers(1)
    web2.start_workers(1)
    return Truth("split", "split", [web1, web2], advice="same store URL")


def copies(web1: Machine, web2: Machine, kind: str) -> Truth:
    """Both Redis servers have one identity. The operator's leader is the later one, so the other looks outdated."""
    web2.start_store(kind)
    web2.start_workers(1)
    web2.leader()
    identity = until(lambda: web2.store.servers[0].client.get("politics:"))
    web1.enter()
    web1.store.servers[0].client.set("politics:", identity)
    web1.start_workers(1)
    return Truth("split", "split", [web1, web2], advice="one server")


def neighbour(web1: Machine, web2: Machine, kind: str) -> Truth:
    web2.start_store(kind)
    web2.start_workers(1, group="another application")
    web1.start_workers(2)
    web2.leader()
    return Truth("", "idle|running", [web1])


def restart(web1: Machine, web2: Machine, kind: str) -> Truth:
    return _recovery(web1, web1.store.restart)


def data_loss(web1: Machine, web2: Machine, kind: str) -> Truth:
    return _recovery(web1, web1.store.lose_data)


def failover(web1: Machine, web2: Machine, kind: str) -> Truth:
    assert isinstance(web1.store, Sentinel)
    return _recovery(web1, web1.store.fail_over)


def _recovery(web1: Machine, disturb: Callable[[], None]) -> Truth:
    """The check may report the missing leader while the group recovers, but never a split."""
    web1.start_workers(2)
    web1.leader()
    disturb()
    web1.forget_runs()

    def has_recovered() -> bool:
        check = web1.politics("status", "--check", GROUP)
        assert "different store" not in check.stdout, check.stdout
        return check.returncode != CRITICAL

    until(has_recovered)
    return Truth("", "idle|running", [web1], has_restarted=True)


def outage(web1: Machine, web2: Machine, kind: str) -> Truth:
    web1.start_workers(2)
    web1.leader()
    web1.store.stop()
    return Truth("store", "unreachable", advice="store is unreachable")


def failing_job(web1: Machine, web2: Machine, kind: str) -> Truth:
    web1.start_workers(1, outcome="fails")
    web1.leader()
    return Truth("failing", "failing", advice="the mail server is down")


def all_killed(web1: Machine, web2: Machine, kind: str) -> Truth:
    web1.start_workers(2)
    web1.leader()
    for worker in web1.workers:
        worker.kill()
    return Truth("leaderless", "no leader", [], advice="Start a worker")


SITUATIONS = {
    stage.__name__: stage
    for stage in (
        healthy, one_url, different_urls, copies, neighbour, restart, data_loss, failover, outage, failing_job,
        all_killed,
    )
}  # fmt: skip


# The views. Each raises AssertionError if it does not show the truth.


def table(machine: Machine, truth: Truth) -> None:
    shown = machine.politics("status", GROUP).stdout
    (row,) = [line for line in shown.splitlines() if line.startswith(GROUP)]
    assert re.match(rf"{GROUP} +({truth.label})", row), shown
    assert truth.has_restarted or "restarted in the last" not in shown, shown
    for pid in truth.leaders():
        assert f":{pid} leader" in shown, shown


def check(machine: Machine, truth: Truth) -> None:
    done = machine.politics("status", "--check")
    assert done.returncode == (CRITICAL if truth.problem else OK), done.stdout
    assert truth.advice in done.stdout, done.stdout


def as_json(machine: Machine, truth: Truth) -> None:
    (row,) = json.loads(machine.politics("status", GROUP, "--json").stdout)
    assert _worst([problem["reason"] for problem in row["problems"]]) == truth.problem, row
    assert (row["split"], row["elsewhere"]) == (truth.problem == "split", False), row
    _compare_leaders(row["members"], truth)


def doctor(machine: Machine, truth: Truth) -> None:
    done = machine.politics("doctor", "--json")
    dangers = [finding for finding in json.loads(done.stdout) if finding["level"] == "danger"]
    is_setup_wrong = truth.problem in ("split", "store")
    assert (done.returncode, bool(dangers)) == (int(is_setup_wrong), is_setup_wrong), dangers
    splits = [each for each in dangers if GROUP in each["subject"] and "split brain" in each["text"]]
    assert bool(splits) == (truth.problem == "split"), dangers


def dashboard(machine: Machine, truth: Truth) -> None:
    parts = machine.next_dashboard_update()
    assert f"store group {GROUP}" in parts, parts
    assert _worst([incident["kind"] for incident in parts["store wrong"]]) == truth.problem, parts["store wrong"]
    assert "split" not in [incident["kind"] for incident in parts["store past"]], parts["store past"]
    _compare_leaders(parts[f"store group {GROUP}"]["processes"], truth)


def _worst(reasons: list[str]) -> str:
    return reasons[0] if reasons else ""


def _compare_leaders(members: list[dict[str, Any]], truth: Truth) -> None:
    if truth.leading is not None:
        assert {member["pid"] for member in members if member["leads"]} == truth.leaders(), members


def mismatch(view: Callable[[Machine, Truth], None], machine: Machine, truth: Truth) -> str:
    """Wait for a view to show the truth. Return an empty string, or else what it showed last."""
    errors = []

    def is_right() -> bool:
        try:
            view(machine, truth)
        except AssertionError as error:
            errors.append(error)
            return False
        return True

    try:
        until(is_right, seconds=SETTLE_SECONDS)
    except AssertionError:
        return f"{view.__name__} shows: {errors[-1]}"
    return ""


def main(situation: str, kind: str) -> None:
    network = Network(random.Random(0))
    hosts = [network.add(name) for name in (OPERATOR_HOST, "web2")]
    network.start()
    with contextlib.ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        os.environ.update(XDG_STATE_HOME=str(folder / OPERATOR_HOST), POLITICS_JOBS="", COLUMNS="300")
        web1, web2 = (Machine(host, folder, stack) for host in hosts)
        web1.start_store(kind)
        web1.start_dashboard()  # also starts the fork server, on this host
        truth = SITUATIONS[situation](web1, web2, kind)
        truth.leaders()  # waits for their first runs
        web1.enter()
        # The dashboard is the cheapest to wait on. The check runs alone, because it gives up after a few seconds.
        mismatches = [mismatch(view, web1, truth) for view in (dashboard, check)]
        with ThreadPoolExecutor() as pool:
            mismatches += pool.map(lambda view: mismatch(view, web1, truth), (table, as_json, doctor))
    print(json.dumps([text for text in mismatches if text]))


if __name__ == "__main__":
    main(*sys.argv[1:])
