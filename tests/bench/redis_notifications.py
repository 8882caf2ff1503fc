"""What Redis's change notifications cost an idle standby, and how fast they hand a lock over."""

import contextlib
import os
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path

from election import Lock, open_register
from tests.bench import sized
from tests.bench.election import Row
from tests.released import PREVIOUS, packages_of
from tests.support.processes import ROOT
from tests.support.servers.redis import RedisServer

WRITES_PER_SECOND = 600
"""As many as 300 brief locks cause."""
ROUNDS, ROUND_SECONDS = sized((5, 5.0), (1, 0.3))
SETTLE_SECONDS = sized(10.0, 0.0)
HANDOVERS = sized(200, 2)
WAIT_SECONDS = 0.05
"""Long enough for a process to find the lock held, and to subscribe."""

STANDBY = """
import sys, time
from politics import TokenWorker
TokenWorker(group="mailer", store=sys.argv[1], iteration_length=3600).start(lambda: None)
for _request in sys.stdin:
    print(time.process_time(), flush=True)
"""
CONTENDER = """
import sys, time
from election import Lock
for name in sys.stdin:
    with Lock(name.strip(), store=sys.argv[1]):
        acquired_at = time.monotonic()
    print(acquired_at, flush=True)
"""


class Program:
    """A process that imports the packages in `source`, and answers each line with a number."""

    def __init__(self, stack: contextlib.ExitStack, program: str, url: str, source: Path) -> None:
        folder = stack.enter_context(tempfile.TemporaryDirectory())
        command = [sys.executable, "-c", program, url]
        env = os.environ | {"PYTHONPATH": str(source)}
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
        self._process = stack.enter_context(subprocess.Popen(command, cwd=folder, env=env, text=True, **pipes))

    def send(self, line: str = "") -> None:
        print(line, file=self._process.stdin, flush=True)

    def receive(self) -> float:
        return float(self._process.stdout.readline())

    def ask(self, line: str = "") -> float:
        self.send(line)
        return self.receive()


def sources() -> dict[str, Path]:
    return {"today": ROOT, PREVIOUS: packages_of(PREVIOUS)}


def write_unrelated_cells(url: str, rate: int) -> None:
    """Spend one round writing `rate` cells a second."""
    with contextlib.closing(open_register(url)) as register:
        started = time.monotonic()
        for number in range(int(rate * ROUND_SECONDS)):
            time.sleep(max(0.0, started + number / rate - time.monotonic()))
            register.swap(f"order-{started}-{number}", b"x", None)
        time.sleep(max(0.0, started + ROUND_SECONDS - time.monotonic()))


def standby_rows() -> Iterator[Row]:
    """Alternate between quiet and busy rounds, with one standby of each release."""
    with RedisServer() as server, Lock("mailer", store=server.url), contextlib.ExitStack() as stack:
        standbys = {release: Program(stack, STANDBY, server.url, source) for release, source in sources().items()}
        for standby in standbys.values():
            standby.ask()  # waits until it has started
        time.sleep(SETTLE_SECONDS)
        shares = {(release, rate): list[float]() for release in standbys for rate in (0, WRITES_PER_SECOND)}
        for rate in (0, WRITES_PER_SECOND) * ROUNDS:
            started = time.monotonic()
            before = {release: standby.ask() for release, standby in standbys.items()}
            write_unrelated_cells(server.url, rate)
            seconds = time.monotonic() - started
            for release, standby in standbys.items():
                shares[release, rate].append((standby.ask() - before[release]) / seconds)
    for release, aim in (("today", "<= 1.5"), (PREVIOUS, "")):
        quiet = statistics.median(shares[release, 0])
        busy = statistics.median(shares[release, WRITES_PER_SECOND])
        what = f"redis, {release}: CPU of an idle standby beside {WRITES_PER_SECOND} writes a second / beside none"
        yield what, f"{busy:.2%} of a core ({quiet:.2%})", f"{busy / quiet:.2f}", aim


def handover_row(name_of_round: str, kind: str) -> Row:
    """Time from our release of a lock until a waiting process holds it. The two releases take turns."""
    with contextlib.ExitStack() as stack:
        urls = {release: stack.enter_context(RedisServer()).url for release in sources()}
        contenders = {release: Program(stack, CONTENDER, urls[release], path) for release, path in sources().items()}
        for contender in contenders.values():
            contender.send("first")
        for contender in contenders.values():
            contender.receive()  # waits until the new server is trusted
        samples = {release: list[float]() for release in contenders}
        for number in range(HANDOVERS):
            for release, contender in contenders.items():
                name = name_of_round.format(number=number)
                with Lock(name, store=urls[release]):
                    contender.send(name)
                    time.sleep(WAIT_SECONDS)
                    released_at = time.monotonic()
                samples[release].append(contender.receive() - released_at)
    seconds = statistics.median(samples["today"])
    baseline = statistics.median(samples[PREVIOUS])
    figure = f"{seconds * 1000:.2f} ms ({baseline * 1000:.2f} ms)"
    return (
        f"redis: handover of a contended lock with {kind} / {PREVIOUS}",
        figure,
        f"{seconds / baseline:.2f}",
        "<= 1.05",
    )


def rows() -> Iterator[Row]:
    yield from standby_rows()
    yield handover_row("order", "one name")
    yield handover_row("order-{number}", "a new name")
