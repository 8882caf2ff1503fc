"""The cost of mDNS announcements: one idle worker, many workers on one host, and a listener among 1,000 hosts."""

import contextlib
import math
import os
import signal
import socket
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

from election.clock import SystemClock
from tests.bench import sized
from tests.bench.election import Row, memcached
from tests.support.processes import ROOT

SIZES = sized((10, 50, 100), (2,))
MACHINES, SERVICES = sized((1000, 10), (3, 2))
TTL = sized(10.0, 1.0)
SETTLE_SECONDS, MEASURE_SECONDS = sized((20.0, 20.0), (0.2, 0.2))
"""Seconds allowed for the workers to discover each other, and seconds of CPU measurement after that."""
HANDOVERS, PAUSE_SECONDS = sized((60, 1.5), (1, 0.1))
"""The number of handovers, and the seconds between them, so that their announcements do not interfere."""
IDLE = f"""
import sys, time
from politics import TokenWorker
worker = TokenWorker(group="bench", store="memory://", iteration_length=3600)
worker.start(print)
time.sleep({sized(12, 0)})
begun, cpu = time.monotonic(), time.process_time()
time.sleep(float(sys.argv[1]))
print((time.process_time() - cpu) / (time.monotonic() - begun))
worker.stop()
"""
LISTENER = f"""
import sys, time
import discovery.beacon.packet_filter
from discovery import Beacon
discovery.beacon.packet_filter.RECEIVE_BUFFER_BYTES = 212_992  # the default limit on Linux
heard = set()
with Beacon(["127.0.0.1"]) as beacon:
    beacon.browse("service", lambda change, sighting: heard.add(sighting.name))
    time.sleep(2)
    soon = len(heard)
    time.sleep({sized(5, 0)})
    begun, cpu = time.monotonic(), time.process_time()
    time.sleep(float(sys.argv[1]))
    print(soon, (time.process_time() - cpu) / (time.monotonic() - begun))
"""


class Figures(NamedTuple):
    """A fleet's measurements. Times are in seconds, and `cpu` is the fraction of a core per worker."""

    first: float
    cpu: float
    median: float
    p99: float
    connections: int


def fleet(size: int, announce: bool = True, settle: float = SETTLE_SECONDS, handovers: int = HANDOVERS) -> Figures:
    """Start `size` workers and measure them."""
    with memcached() as port:
        options = [str(size), f"memcached://127.0.0.1:{port}", str(TTL), "announce" if announce else "silent"]
        command = [sys.executable, "-m", "tests.bench._fleet", *options]
        pipe = subprocess.PIPE
        with subprocess.Popen(command, stdin=pipe, stdout=pipe, text=True, cwd=ROOT) as process:
            assert process.stdin is not None
            assert process.stdout is not None
            pids: list[int] = []
            start_times: list[float] = []
            elected = _elected(process.stdout, pids, start_times)
            leader, at = next(elected)
            first = at - start_times[0]
            time.sleep(settle)
            started, before = time.monotonic(), sum(map(cpu_seconds, pids))
            time.sleep(MEASURE_SECONDS)
            cpu = (sum(map(cpu_seconds, pids)) - before) / (time.monotonic() - started) / size
            gaps = []
            for _ in range(handovers):
                asked = SystemClock().now()
                os.kill(leader, signal.SIGUSR1)
                leader, at = next(elected)
                gaps.append(at - asked)
                time.sleep(PAUSE_SECONDS)
            connections = int(_stats(port)["total_connections"])
            process.stdin.close()
            for _ in elected:
                pass
    assert len(pids) == size
    return Figures(first, cpu, _percentile(gaps, 0.5), _percentile(gaps, 0.99), connections)


def _elected(lines: Iterator[str], pids: list[int], start_times: list[float]) -> Iterator[tuple[int, float]]:
    """Yield each leader's PID and election time. Append the PIDs and start times of new workers to the lists."""
    for line in lines:
        what, pid, moment = line.split()
        if what == "started":
            pids.append(int(pid))
            start_times.append(float(moment))
        else:
            yield int(pid), float(moment)


def cpu_seconds(pid: int) -> float:
    fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


def _percentile(samples: list[float], part: float) -> float:
    """Return the nearest-rank percentile, or NaN without samples."""
    return sorted(samples)[math.ceil(part * len(samples)) - 1] if samples else math.nan


def _stats(port: int) -> dict[str, str]:
    with socket.create_connection(("127.0.0.1", port)) as connection:
        connection.sendall(b"stats\r\n")
        lines = iter(connection.makefile("rb").readline, b"END\r\n")
        return {key: value for _, key, value in (line.decode().split(maxsplit=2) for line in lines)}


def newcomer(machines: int, services: int) -> tuple[float, float]:
    """Return the fraction of services that a new listener discovers within 2 s, and its CPU use in cores."""
    crowd = [sys.executable, "-m", "tests.bench._crowd", str(machines), str(services)]
    with subprocess.Popen(crowd, stdout=subprocess.PIPE, text=True, cwd=ROOT) as sending:
        assert sending.stdout is not None
        try:
            sending.stdout.readline()
            listener = [sys.executable, "-c", LISTENER, str(3 * MEASURE_SECONDS)]
            discovered, share = subprocess.check_output(listener, text=True, cwd=ROOT).split()
        finally:
            sending.kill()
    return int(discovered) / (machines * services), float(share)


def rows() -> Iterator[Row]:
    idle = float(
        subprocess.check_output([sys.executable, "-c", IDLE, str(MEASURE_SECONDS)], text=True, cwd=ROOT).split()[-1]
    )
    yield "idle announcing worker: CPU", f"{idle:.3%} of a core", "", ""
    for size in SIZES:
        silent, ours = fleet(size, announce=False, settle=SETTLE_SECONDS / 10, handovers=0), fleet(size)
        what = f"{size} announcing workers"
        yield f"{what}: first election / lease", f"{ours.first:.1f} s", f"{ours.first / TTL:.2f}", "<= 1.1"
        share = f"{ours.cpu:.2%} of a core ({silent.cpu:.2%})"
        yield f"{what}: CPU per worker / without mDNS", share, f"{ours.cpu / (silent.cpu or math.nan):.1f}", ""
        both = f"{ours.median * 1e3:.0f} ms, p99 {ours.p99 * 1e3:.0f} ms"
        yield f"{what}: handover", both, "", ""
        yield (
            f"{what}: memcached connections per worker",
            str(ours.connections),
            f"{ours.connections / size:.2f}",
            "",
        )
    discovered, cost = newcomer(MACHINES, SERVICES)
    crowd = f"{MACHINES:,} beacons with {SERVICES} services"
    yield (
        f"{crowd}: discovered by a new listener within 2 s",
        f"{discovered * 100:.1f} %",
        f"{discovered:.3f}",
        ">= 0.99",
    )
    yield f"{crowd}: CPU of a listener", f"{cost:.2%} of a core", "", ""


if __name__ == "__main__":
    with contextlib.suppress(KeyboardInterrupt):
        if sys.argv[1:]:  # a single fleet size
            print(fleet(int(sys.argv[1]), *(word == "announce" for word in sys.argv[2:])))
        else:
            for row in rows():
                print("  ".join(row))
