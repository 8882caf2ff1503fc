"""Every API replaces a killed leader long before its ten-minute lease expires, or rejects `fast_failover`."""

import contextlib
import os
import signal
import subprocess
import sys
from pathlib import Path

import pytest

import politics
from election import BadPolicy
from tests.support.commands import politics as cli
from tests.support.processes import state
from tests.support.waiting import until

APP = """
import asyncio, os, politics

def log(*words):
    with open("log", "a") as file:
        print(os.getpid(), *words, file=file)

class Token(politics.TokenWorker):
    group, announce = "job", False

    def perform(self, term):
        log(term.takeover)
        term.lost.wait()

class Shard(politics.ShardWorker):
    group, shards, announce = "job", 1, False

    def perform(self, shard, term):
        Token.perform(self, term)

jobs = politics.Scheduler("job")
jobs.every(86400, at_start=True, name="a")(lambda term: Token.perform(None, term))

async def lead(**options):
    async with politics.lead("job", **options):
        log()
        await asyncio.sleep(600)

def serve(**options):
    politics.run_while_leading("job", log, print, **options)
"""
COMMAND = """
import os, signal, time

def log(*_):
    with open("log", "a") as file:
        print(os.getpid(), file=file)

%s
signal.signal(signal.SIGUSR1, log)
log()
time.sleep(60)
"""
RUN = ["-m", "politics", "run", "--fast-failover", "--lease-ttl=600"]
LOCK = ["-m", "politics", "lock", "--fast-failover", "--ttl=600", "job", "--"]
OPTIONS = "lease_ttl=600, fast_failover=True"


@pytest.fixture
def start(tmp_path):
    (tmp_path / "app.py").write_text(APP)
    (tmp_path / "log").touch()
    env = os.environ | {"POLITICS_STORE": f"sqlite:///{tmp_path}/leases.db", "RUNTIME_DIRECTORY": str(tmp_path)}
    with contextlib.ExitStack() as stack:

        def start(*arguments):
            process = stack.enter_context(subprocess.Popen([sys.executable, *arguments], cwd=tmp_path, env=env))
            stack.callback(process.kill)
            return process

        yield start


def runs(folder: Path, count: int) -> list[list[str]]:
    until(lambda: (folder / "log").read_text().count("\n") >= count, f"run {count}")
    return [line.split() for line in (folder / "log").read_text().splitlines()]


def is_running(pid: int) -> bool:
    return state(Path(f"/proc/{pid}/stat")) in ("R", "S", "D", "T")


@pytest.mark.parametrize(
    "arguments",
    [
        [*RUN, "app.py:Token"],
        [*RUN, "app.py:Shard"],
        [*RUN, "app.py:jobs"],
        ["-c", f"import app, asyncio; asyncio.run(app.lead({OPTIONS}))"],
        ["-c", f"import app; app.serve({OPTIONS})"],
    ],
    ids=["TokenWorker", "ShardWorker", "Scheduler", "lead", "run_while_leading"],
)
def test_killed_leader_is_replaced(start, tmp_path, arguments):
    pids = {start(*arguments).pid for _ in range(2)}
    leader = int(runs(tmp_path, 1)[0][0])
    os.kill(leader, signal.SIGKILL)
    successor, *takeover = runs(tmp_path, 2)[1]
    assert {leader, int(successor)} == pids
    assert takeover == (["True"] if "run" in arguments else [])


@pytest.mark.parametrize("watchdog_fault", [signal.SIGSTOP, signal.SIGKILL])
def test_lock_is_taken_only_once_the_command_is_dead(start, tmp_path, watchdog_fault):
    """A stopped watchdog keeps the lock for a command that has closed it. Otherwise the command itself does."""
    close = "os.closerange(3, 1000)" if watchdog_fault == signal.SIGSTOP else "pass"
    holder = start(*LOCK, sys.executable, "-c", COMMAND % close)
    command = int(runs(tmp_path, 1)[0][0])
    holder.send_signal(signal.SIGUSR1)  # forwarded only once the watchdog is armed
    runs(tmp_path, 2)
    holder.send_signal(signal.SIGSTOP)  # a running holder would kill the command on finding its watchdog dead
    os.waitpid(holder.pid, os.WUNTRACED)
    children = Path(f"/proc/{holder.pid}/task/{holder.pid}/children").read_text().split()
    (watchdog,) = set(map(int, children)) - {command}
    os.kill(watchdog, watchdog_fault)
    holder.kill()
    holder.wait()
    try:
        assert start(*LOCK[:3], "--wait=0", *LOCK[3:], "true").wait() == 75
        assert is_running(command)
    finally:
        os.kill(*((watchdog, signal.SIGCONT) if watchdog_fault == signal.SIGSTOP else (command, signal.SIGKILL)))
    assert start(*LOCK[:3], "--wait=30", *LOCK[3:], "true").wait() == 0
    assert not is_running(command)


@pytest.mark.parametrize(
    "make",
    [
        lambda **options: politics.StaticQueueWorker(group="job", buckets=2, **options),
        lambda **options: politics.Shared("job", dict, **options),
        lambda **options: politics.feed("job", [1], **options),
        lambda **options: politics.items("job", **options),
    ],
    ids=["StaticQueueWorker", "Shared", "feed", "items"],
)
def test_api_whose_lease_others_rely_on_rejects_it(make):
    with pytest.raises(BadPolicy, match="does not support fast_failover"):
        make(store="memory://", fast_failover=True)


def test_shared_lock_rejects_it():
    assert cli("lock", "--store=memory://", "--shared", "--fast-failover", "job", "--", "true").status == 2
