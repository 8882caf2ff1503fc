"""The CPU time of an empty scheduled run, beside other schedulers that are safe on several hosts.

Each library runs alone, on a new server and on the real clock. Its figure covers all its processes for whole periods,
so it includes the polls between the ticks. The server's own time is left out.
"""

import contextlib
import itertools
import os
import subprocess
import sys
from collections.abc import Iterator

from election import open_register
from election.register import Swap
from politics.worker.history.cell import history_key
from tests.bench import sized
from tests.bench.announcements import cpu_seconds
from tests.bench.bursts import full_history
from tests.bench.election import Row, free
from tests.support.servers.postgresql import PostgreSQLServer
from tests.support.servers.redis import RedisServer

JOBS = sized(100, 3)
PERIOD_SECONDS = sized(10, 2)
PERIODS = sized(5, 1)
RIVALS = {
    RedisServer: ("Redis", {"Celery with RedBeat": ("celery_beat", "celery_worker")}),
    PostgreSQLServer: ("PostgreSQL", {"procrastinate": ("procrastinate",), "DBOS": ("dbos",)}),
}
"""For each kind of server, its name, and the programs of each library that uses it."""


def ms_per_run(url: str, *programs: str) -> float:
    """Run the programs together, and return their CPU time for a run. The first two periods only warm them up."""
    reader, writer = os.pipe()
    with contextlib.ExitStack() as stack:
        output = stack.enter_context(open(reader, "rb"))
        processes = []
        for program in programs:
            command = [
                sys.executable,
                "-m",
                "tests.bench._safe_schedulers",
                program,
                url,
                str(JOBS),
                str(PERIOD_SECONDS),
            ]
            processes.append(stack.enter_context(subprocess.Popen(command, stdout=writer)))
            stack.callback(processes[-1].kill)
        os.close(writer)
        runs = (line for line in output if line == b"run\n")

        def cpu_seconds_after(periods: int) -> float:
            assert len(list(itertools.islice(runs, periods * JOBS))) == periods * JOBS, f"{programs} exited"
            return sum(cpu_seconds(process.pid) for process in processes)

        before = cpu_seconds_after(sized(2, 1))
        return 1000 * (cpu_seconds_after(PERIODS) - before) / (PERIODS * JOBS)


def fill_histories(url: str) -> None:
    """Make the store look as if our jobs had been running for a while."""
    leases = [f"bench/job-{number}" for number in range(JOBS)]
    history = full_history()
    with contextlib.closing(open_register(url)) as register:
        free(register, *leases)
        assert None not in register.swap_many([Swap(history_key(lease), history, None) for lease in leases])


def rows() -> Iterator[Row]:
    for make_server, (store, rivals) in RIVALS.items():
        with make_server() as server:
            fill_histories(server.url)
            ours = ms_per_run(server.url, "politics")
        for rival, programs in rivals.items():
            with make_server() as server:
                theirs = ms_per_run(server.url.partition("?")[0], *programs)
            what = f"{store}, {JOBS} jobs every {PERIOD_SECONDS} s: CPU for a run / {rival}"
            yield what, f"{ours:.2f} / {theirs:.2f} ms", f"{ours / max(theirs, 0.01):.2f}", "<= 1"
