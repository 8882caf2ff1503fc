"""The CPU time of brief programs, from starting Python to their exit, against the previous release."""

import contextlib
import os
import resource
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
from tests.bench.status import install_both
from tests.released import PREVIOUS
from tests.support.servers.memcached import Memcached

PAIRS = sized(11, 1)
KEY = secrets.token_hex(32)
EMPTY_COMMAND = "import typer; typer.run(lambda store='': None)"
"""What any command costs before it does anything. typer imports pydantic to check the option."""


class Orders:
    def count(self) -> int:
        return 7


def cpu_seconds(packages: Path, arguments: list[str], store: str) -> float:
    settings = {
        "PYTHONPATH": str(packages),
        "POLITICS_STORE": store,
        "POLITICS_INTERFACES": "127.0.0.1",
        "POLITICS_SHARED_KEY": KEY,
    }
    before = resource.getrusage(resource.RUSAGE_CHILDREN)
    command = [sys.executable, *arguments]
    subprocess.run(command, cwd=packages, env=os.environ | settings, capture_output=True, check=True)
    after = resource.getrusage(resource.RUSAGE_CHILDREN)
    return after.ru_utime + after.ru_stime - before.ru_utime - before.ru_stime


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
        programs = {
            "politics status": ["-m", "politics", "status"],
            "politics lock": ["-m", "politics", "lock", "report", "--", "true"],
            "politics call": ["-m", "politics", "call", str(url), "count"],
            "from politics import Lock": ["-c", "from politics import Lock"],
        }
        for name, arguments in programs.items():
            # In turns, so that a change in the host's load affects both.
            turns = [[cpu_seconds(tree, arguments, server.url) for tree in (current, baseline)] for _ in range(PAIRS)]
            ours, theirs = map(statistics.median, zip(*turns, strict=True))
            ratio = statistics.median(new / old for new, old in turns)
            figure = f"{1000 * ours:.0f} ms / {1000 * theirs:.0f} ms"
            yield f"{name}, CPU / that of {PREVIOUS}", figure, f"{ratio:.2f}", "<= 1.05"
        floor = statistics.median(cpu_seconds(current, ["-c", EMPTY_COMMAND], server.url) for _ in range(PAIRS))
        yield "an empty typer command, CPU", f"{1000 * floor:.0f} ms", "", ""
