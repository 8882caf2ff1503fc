"""Run the suite repeatedly to find flaky tests: `make repeat RUNS=10 BUSY=1`.

    python -m tests.tools.repeat --runs 10 --busy -- -m pytest tests/integration

`--busy` adds two CPU-bound processes, and one that keeps registering and unregistering services on loopback.
`--pauses` stops processes now and then; see `pauses.py`. Arguments after `--` are passed to Python. The output of each
failed run is saved to a file.
"""

import argparse
import contextlib
import os
import re
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from typing import IO

from tests.support.processes import ROOT
from tests.tools.pauses import KINDS, pause_until_exit

# These programs exit when their parent does, even if it is killed.
SPIN = """
import os
while os.getppid() == PARENT: pass
"""
NEIGHBOUR = """
import itertools, os, time
from discovery import Registry
with Registry("neighbour", interfaces=["127.0.0.1"]) as registry:
    for number in itertools.count():
        registry.register(f"Service{number}", url=f"http://192.0.2.1:{number}", shared=True)
        if number >= 5:
            registry.unregister(f"Service{number - 5}")
        if os.getppid() != PARENT:
            break
        time.sleep(0.05)  # long enough for each change to be announced
"""


@contextlib.contextmanager
def background_load(busy: bool) -> Iterator[None]:
    """If `busy`, generate CPU and mDNS load during the block."""
    programs = [SPIN, SPIN, NEIGHBOUR] if busy else []
    begin = f"PARENT = {os.getpid()}"
    started = [subprocess.Popen([sys.executable, "-c", begin + program], cwd=ROOT) for program in programs]
    try:
        yield
        ended = [process.args for process in started if process.poll() is not None]
        assert not ended, f"load generators exited early: {ended}"
    finally:
        for process in started:
            process.kill()
            process.wait()


def run_python(arguments: list[str], output: IO[str], pauses: str | None, seed: int) -> int:
    """Run Python, under the named kind of pause if there is one, and return its exit status."""
    with subprocess.Popen([sys.executable, *arguments], cwd=ROOT, stdout=output, stderr=subprocess.STDOUT) as process:
        try:
            if pauses:
                count = pause_until_exit(process, KINDS[pauses], seed)
                print(f"PAUSES={pauses} SEED={seed}: {count} pauses", flush=True)
            return process.wait()
        finally:
            process.terminate()  # does nothing unless we were interrupted


def run(number: int, busy: bool, arguments: list[str], pauses: str | None, seed: int) -> int:
    """Run the suite once and print a summary. Return the number of failures, or 1 if pytest could not run."""
    with tempfile.NamedTemporaryFile("w+", prefix=f"politics-run-{number}-", suffix=".txt", delete=False) as output:
        begun, used = time.monotonic(), os.times().children_user
        with background_load(busy):
            status = run_python(arguments, output, pauses, seed)
            seconds, cpu = time.monotonic() - begun, os.times().children_user - used
        output.seek(0)
        text = output.read()
    lines = text.splitlines()
    summary = text.partition("short test summary info")[2].splitlines()  # captured logs have ERROR lines too
    failed = [line for line in summary if line.startswith(("FAILED ", "ERROR ", "SKIPPED "))]
    last = lines[-1].strip("= ") if lines else "no output"
    print(f"run {number}: {last}; {seconds:.0f} s, {cpu:.0f} s of user time", *failed, sep="\n    ", flush=True)
    if status == 0 and not failed:
        os.unlink(output.name)
        return 0
    print(f"    its output is in {output.name}", flush=True)
    return max(len(failed), sum(map(int, re.findall(r"(\d+) (?:failed|error)", last))), 1)


def main() -> int:
    """Return the exit status: 1 if any run failed."""
    parser = argparse.ArgumentParser(description="Run the suite repeatedly, and count the failures.")
    parser.add_argument("--runs", type=int, default=10)
    parser.add_argument("--busy", action="store_true", help="add CPU and mDNS load")
    parser.add_argument("--pauses", choices=KINDS, help="pause all processes for 2 s, or one for 0.3 s, now and then")
    parser.add_argument("--seed", type=int, default=0, help="of the first run's pauses; each further run adds 1")
    parser.add_argument("arguments", nargs="+", help="passed to Python")
    given = parser.parse_args()
    if given.pauses and sys.platform != "linux":
        parser.error("pauses need Linux; leave out PAUSES")
    for ending in (signal.SIGTERM, signal.SIGHUP):  # like Ctrl-C, these must resume the paused processes
        signal.signal(ending, lambda number, _: sys.exit(128 + number))
    failures = [
        run(index + 1, given.busy, given.arguments, given.pauses, given.seed + index) for index in range(given.runs)
    ]
    how = "busy" if given.busy else "quiet"
    print(f"{given.runs} {how} runs: {sum(failures)} failures, in {sum(map(bool, failures))} of them")
    return int(any(failures))


if __name__ == "__main__":
    sys.exit(main())
