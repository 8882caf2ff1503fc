"""Jobs per second, against huey on SQLite and procrastinate on PostgreSQL, each as durable as ours.

Each contender is a process or four, which wait for a word before they begin; its start is not measured.
"""

import asyncio
import contextlib
import itertools
import logging
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator

from sqlalchemy import text

from tests.support.servers.postgresql import PostgreSQLServer

JOBS = 150
"""Jobs for each process."""
ROUNDS = 3
Row = tuple[str, str, str, str]


def politics(url: str) -> tuple[Callable[[int], object], Callable[[], object]]:
    """What puts jobs, and what does all that wait, with our queue."""
    from politics.jobs import Queue

    queue = Queue(url, "bench")

    def work() -> None:
        for job in queue.flush():
            with job:
                pass

    return lambda jobs: [queue.put({"number": number}) for number in range(jobs)], work


def huey(url: str) -> tuple[Callable[[int], object], Callable[[], object]]:
    """The same with huey, which deletes a job before it does it."""
    from huey import SqliteHuey

    app = SqliteHuey("bench", filename=url.removeprefix("sqlite:///") + ".huey", fsync=True, results=False)
    task = app.task()(nothing)

    def work() -> None:
        while job := app.dequeue():
            app.execute(job)

    return lambda jobs: [task(number) for number in range(jobs)], work


def procrastinate(url: str) -> tuple[Callable[[int], object], Callable[[], object]]:
    """The same with procrastinate."""
    from procrastinate import App, PsycopgConnector, SyncPsycopgConnector

    conninfo = url.partition("?")[0]
    putting = App(connector=SyncPsycopgConnector(conninfo=conninfo))
    putting.open()
    with contextlib.suppress(Exception):  # another process has made its tables
        putting.schema_manager.apply_schema()
    task = putting.task(name="nothing")(nothing)

    async def work() -> None:
        app = App(connector=PsycopgConnector(conninfo=conninfo))
        app.task(name="nothing")(nothing)
        async with app.open_async():
            await app.run_worker_async(wait=False, install_signal_handlers=False)

    return lambda jobs: [task.defer(number=number) for number in range(jobs)], lambda: asyncio.run(work())


def nothing(number: int) -> None:
    """The job."""


CONTENDERS = {each.__name__: each for each in (politics, huey, procrastinate)}


def contend(name: str, url: str, jobs: str) -> None:
    """Put and work in this process, each when we are told so, and say when it is done."""
    logging.disable()  # both peers say something for each job
    put, work = CONTENDERS[name](url)
    put(1)
    work()  # whoever compiles statements has done so
    for step in (lambda: put(int(jobs)), work):
        print("ready", flush=True)
        sys.stdin.readline()
        step()
    print("done", flush=True)  # the end of a process is not measured either


def rates(name: str, url: str, workers: int) -> tuple[float, float]:
    """How many jobs per second so many processes put, and then do."""
    command = [sys.executable, "-m", "tests.bench.jobs", name, url, str(JOBS)]
    with contextlib.ExitStack() as stack:
        processes = [
            stack.enter_context(subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True))
            for _ in range(workers)
        ]

        def answers() -> float:
            for process in processes:
                assert process.stdout
                process.stdout.readline()  # "ready" or "done"
            return time.perf_counter()

        answers()
        times = list[float]()
        for _ in range(2):
            begun = time.perf_counter()
            for process in processes:
                assert process.stdin
                process.stdin.write("go\n")
                process.stdin.flush()
            times.append(answers() - begun)
    return JOBS * workers / times[0], JOBS * workers / times[1]


def throughput(kind: str, url: str, peer: str) -> Iterator[Row]:
    """Ours against a peer, in turn, with one and four processes."""
    for workers in (1, 4):
        found: dict[str, list[tuple[float, float]]] = {"politics": [], peer: []}
        for _, name in itertools.product(range(ROUNDS), found):
            found[name].append(rates(name, url, workers))
        for index, what in enumerate(("put", "claim and complete")):
            ours, theirs = (statistics.median(each[index] for each in found[name]) for name in found)
            title = f"jobs on {kind}: {what}, {workers} at once / {peer}"
            yield title, f"{ours:.0f} /s", f"{ours / theirs:.2f}", "> 1"


def latency(kind: str, url: str, limit: float) -> Iterator[Row]:
    """Seconds from the moment at which a job is put until it has begun in another process, which waits."""
    from politics.jobs import Queue

    code = (
        "import sys, time; from politics.jobs import Queue; queue = Queue(sys.argv[1], 'latency')\n"
        "for _ in range(41):\n"
        "    with queue.claim(): print(time.monotonic(), flush=True)"
    )
    with (
        Queue(url, "latency") as queue,
        subprocess.Popen([sys.executable, "-c", code, url], stdout=subprocess.PIPE, text=True) as worker,
    ):
        waits = []
        for number in range(41):
            queue.put(number)
            put = time.monotonic()
            assert worker.stdout
            waits.append(float(worker.stdout.readline()) - put)
            time.sleep(0.05)  # it waits again
    median = statistics.median(waits[1:])
    yield f"jobs on {kind}: from put to start elsewhere / aim", f"{median * 1e3:.1f} ms", f"{median / limit:.2f}", "< 1"


def flat(kind: str, url: str) -> Iterator[Row]:
    """How long a claim takes with a million jobs that wait, against a hundred."""
    from politics.jobs import Queue

    numbers = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < {})"
    row = "INSERT INTO politics_jobs (queue, state, data, retries, put_at) {} SELECT 'flat {}', 1, '1', 10, 0 FROM n"
    times = []
    for jobs in (100, 1_000_000):
        with Queue(url, f"flat {jobs}") as queue:
            queue._database.run(text(row.format(numbers.format(jobs), jobs)))
            taken = []  # they are held: what has been claimed is in the way of who comes next
            for _ in range(50):
                begun = time.perf_counter()
                taken.append(queue.claim(0))
                times.append(time.perf_counter() - begun)
    few, many = statistics.median(times[:50]), statistics.median(times[50:])
    yield f"jobs on {kind}: claim, a million wait / a hundred", f"{many * 1e3:.2f} ms", f"{many / few:.2f}", "< 1.5"


def rows() -> Iterator[Row]:
    """All rows of the table."""
    with tempfile.TemporaryDirectory(prefix="politics-bench-") as folder, PostgreSQLServer() as server:
        stores = (
            ("SQLite", f"sqlite:///{folder}/jobs.db", "huey", 0.02),
            ("PostgreSQL", server.url, "procrastinate", 0.005),
        )
        for kind, url, peer, limit in stores:
            yield from throughput(kind, url, peer)
            yield from latency(kind, url, limit)
            yield from flat(kind, url)


if __name__ == "__main__":
    contend(*sys.argv[1:])
