"""The CPU time of a remote call with the default settings, which sign every message, compared with Pyro5's.

Each contender has a client and a server of its own, and their times are added. All run on one core, and take turns.

The aim of half of Pyro5's time is missed even without a signature. In a profile by `perf`, a small call spends two
thirds of its time in the interpreter, spread over about 80 function calls, a fifth in the kernel, and 5% in OpenSSL.
"""

import contextlib
import os
import secrets
import statistics
import subprocess
import sys
from collections.abc import Callable, Iterator
from pathlib import Path

from tests.bench import _echo, sized
from tests.bench._cores import layouts, pinned
from tests.bench.rings import Row, _shown
from tests.released import PREVIOUS, packages_of
from tests.support.processes import ROOT

TURNS = sized(41, 1)
SMALL = "a small tuple"
CALLS_PER_TURN = dict.fromkeys(_echo.ARGUMENTS, sized(10, 1)) | {SMALL: sized(300, 1)}
AIMS = {(SMALL, "Pyro5"): "<= 0.5", (SMALL, PREVIOUS): "<= 0.96"}
KEY = secrets.token_hex(32)


@contextlib.contextmanager
def contender(kind: str, packages: Path) -> Iterator[Callable[[str], float]]:
    """Start a server and a client. Yield a function that returns the CPU seconds of a call with the named argument."""

    def start(*words: str) -> subprocess.Popen[str]:
        command = [sys.executable, "-P", _echo.__file__, kind, *words]
        env = os.environ | {"PYTHONPATH": str(packages), "POLITICS_SHARED_KEY": KEY}
        return subprocess.Popen(command, env=env, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)

    with start() as server, start(server.stdout.readline().strip()) as client:

        def measure(what: str) -> float:
            print(what, CALLS_PER_TURN[what], file=client.stdin, flush=True)
            return float(client.stdout.readline())

        yield measure


def rows() -> Iterator[Row]:
    _, same_core = next(layouts())
    setups = {
        "ours": ("signed", ROOT),
        "Pyro5": ("Pyro5", ROOT),
        PREVIOUS: ("signed", packages_of(PREVIOUS)),
        "unsigned": ("unsigned", ROOT),
    }
    with contextlib.ExitStack() as stack:
        if same_core:
            stack.enter_context(pinned(*same_core))
        contenders = {who: stack.enter_context(contender(*setup)) for who, setup in setups.items()}
        for what in CALLS_PER_TURN:
            turns = [{who: measure(what) for who, measure in contenders.items()} for _ in range(TURNS)]
            shown = {who: _shown(statistics.median(turn[who] for turn in turns)) for who in contenders}
            for other in ("Pyro5", PREVIOUS, "unsigned"):
                ratio = statistics.median(turn["ours"] / turn[other] for turn in turns)
                figure = f"{shown['ours']} / {shown[other]}"
                yield f"CPU of a call with {what} / {other}", figure, f"{ratio:.2f}", AIMS.get((what, other), "")
