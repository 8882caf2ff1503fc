"""The CPU time of `politics lock` and `politics call`, against the previous release. It includes starting Python."""

import contextlib
import os
import secrets
import statistics
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path

from discovery import Registry
from election import open_register
from tests.bench import sized
from tests.bench.election import Row, free
from tests.bench.status import cpu_seconds_of_children, install_both
from tests.released import PREVIOUS
from tests.support.servers.memcached import Memcached

PAIRS = sized(15, 1)
KEY = secrets.token_hex(32)


class Orders:
    def count(self) -> int:
        return 7


def cpu_seconds(packages: Path, line: str, store: str) -> float:
    command = [sys.executable, "-m", *line.split()]
    settings = {
        "PYTHONPATH": str(packages),
        "POLITICS_STORE": store,
        "POLITICS_INTERFACES": "127.0.0.1",
        "POLITICS_SHARED_KEY": KEY,
    }
    before = cpu_seconds_of_children()
    subprocess.run(command, cwd=packages, env=os.environ | settings, capture_output=True, check=True)
    return cpu_seconds_of_children() - before


def rows() -> Iterator[Row]:
    with (
        tempfile.TemporaryDirectory() as folder,
        Memcached() as server,
        contextlib.closing(open_register(server.url)) as register,
        Registry("bench", interfaces=["127.0.0.1"], shared_key=KEY) as registry,
    ):
        baseline, current = install_both(PREVIOUS, Path(folder))
        free(register, "report")
        url = registry.register("Orders", Orders(), shared=True)
        for name, arguments in {"politics lock": "report -- true", "politics call": f"{url} count"}.items():
            costs = {baseline: list[float](), current: list[float]()}
            for _ in range(PAIRS):
                for packages, seconds in costs.items():  # in turns, so that a change in the host's load affects both
                    seconds.append(cpu_seconds(packages, f"{name} {arguments}", server.url))
            theirs, ours = map(statistics.mean, costs.values())  # a median would be rounded to the clock's 10 ms
            figure = f"{1000 * ours:.0f} ms / {1000 * theirs:.0f} ms"
            yield f"{name}, CPU / that of {PREVIOUS}", figure, f"{ours / theirs:.2f}", "<= 1.1"
