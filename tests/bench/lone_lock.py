"""One thread takes locks with new names on loopback, beside the last release. The two take turns."""

import os
import statistics
import subprocess
import sys
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

from tests.bench import sized
from tests.bench.election import Row
from tests.released import PREVIOUS, packages_of
from tests.support.processes import ROOT
from tests.support.servers.memcached import Memcached
from tests.support.servers.postgresql import PostgreSQLServer
from tests.support.servers.redis import RedisServer

PROGRAM = Path(__file__).with_name("_lone_lock.py")
TTL_SECONDS = sized(10, 3)
AIM = "<= 1.05"
TURNS = sized(40, 1)
LOCKS_PER_TURN = sized(100, 2)

Costs = dict[str, float]


def start(packages: Path, url: str) -> subprocess.Popen[str]:
    command = [sys.executable, "-P", str(PROGRAM), url, str(TTL_SECONDS)]
    environment = os.environ | {"PYTHONPATH": str(packages)}
    return subprocess.Popen(command, env=environment, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)


def seconds_per_lock(process: subprocess.Popen[str]) -> Costs:
    assert process.stdin is not None
    assert process.stdout is not None
    print(LOCKS_PER_TURN, file=process.stdin, flush=True)
    cpu, wall = map(float, process.stdout.readline().split())
    return {"CPU": cpu / LOCKS_PER_TURN, "time": wall / LOCKS_PER_TURN}


def take_turns(new_server: Callable[[], Any], leader: Path, follower: Path) -> list[tuple[Costs, Costs]]:
    with new_server() as server, start(leader, server.url) as first, start(follower, server.url) as second:
        turns = [(seconds_per_lock(first), seconds_per_lock(second)) for _ in range(TURNS + 1)]
    return turns[1:]  # the first turn waits for one lease


def rows() -> Iterator[Row]:
    released = packages_of(PREVIOUS)
    for store, new_server in {"redis": RedisServer, "memcached": Memcached, "postgresql": PostgreSQLServer}.items():
        # On PostgreSQL, the process that goes first is slower even beside the same release, so each goes first once.
        leading = take_turns(new_server, ROOT, released)
        following = [(ours, theirs) for theirs, ours in take_turns(new_server, released, ROOT)]
        for cost in ("CPU", "time"):
            seconds = statistics.median(ours[cost] for ours, _theirs in leading + following)
            released_seconds = statistics.median(theirs[cost] for _ours, theirs in leading + following)
            figure = f"{seconds * 1000:.2f} / {released_seconds * 1000:.2f} ms"
            ratio = statistics.geometric_mean(
                statistics.median(ours[cost] / theirs[cost] for ours, theirs in turns) for turns in (leading, following)
            )
            yield f"{store}: {cost} of a lone lock / last release", figure, f"{ratio:.2f}", AIM
