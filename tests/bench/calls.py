"""The CPU time of a remote call with the default settings, which sign every message, compared with Pyro5's.

Each figure is a median of the client's and the server's time together. Both run on one core.
"""

import contextlib
import os
import statistics
import sys
import time
from collections.abc import Iterator
from typing import Any

from discovery.remote import Client
from tests.bench import sized
from tests.bench._cores import layouts, pinned
from tests.bench.rings import HOST, Row, _child, _pyro, _shown

ROUNDS = sized(31, 1)
ARGUMENTS = [
    ("a small argument", ("job", 1, "text"), sized(200, 2), ">= 2"),
    ("100 kB in one line", "x" * 100_000, sized(10, 1), ">= 1.5"),
    ("100 kB in 2,000 lines", "A line of text, with fifty characters in it, too.\n" * 2000, sized(10, 1), ">= 1.5"),
    ("100 kB of bytes", os.urandom(100_000), sized(10, 1), ">= 1.5"),
]
"""The description, the argument, which is also the result, the calls per round, and the aim."""
SERVERS = f"""
import threading, time
from discovery.remote import Server
class Echo:
    def echo(self, value): return value
    def cpu_time(self): return time.process_time()
print(Server("{HOST}").serve(Echo()), Server("{HOST}", shared_key="").serve(Echo()), flush=True)
threading.Event().wait()
"""


def rows() -> Iterator[Row]:
    _, same_core = next(layouts())
    with contextlib.ExitStack() as stack:
        if same_core:
            stack.enter_context(pinned(*same_core))
        pyro = _pyro(stack)
        if pyro is None:
            yield "CPU of a call: Pyro5 / ours", "missing: Pyro5 is not installed", "", ""
            return
        address, keyless_address = stack.enter_context(_child(sys.executable, "-c", SERVERS)).split()
        default = stack.enter_context(Client()).proxy(address)
        keyless = stack.enter_context(Client(shared_key="")).proxy(keyless_address)
        for what, argument, calls, aim in ARGUMENTS:
            rounds = [[_cpu_time(echo, argument, calls) for echo in (default, keyless, pyro)] for _ in range(ROUNDS)]
            ours, unsigned, theirs = map(statistics.median, zip(*rounds, strict=True))
            for versus, first, second, wanted in (
                ("Pyro5 / ours", theirs, ours, aim),
                ("signed / unsigned", ours, unsigned, ""),
            ):
                figure = f"{_shown(first)} / {_shown(second)}"
                yield f"CPU of a call with {what}: {versus}", figure, f"{first / second:.2f}", wanted


def _cpu_time(echo: Any, argument: object, calls: int) -> float:
    """Return the CPU seconds that this process and the server together need for one call."""
    server_before = echo.cpu_time()
    client_before = time.process_time()
    for _ in range(calls):
        echo.echo(argument)
    client = time.process_time() - client_before
    return float(client + echo.cpu_time() - server_before) / calls
