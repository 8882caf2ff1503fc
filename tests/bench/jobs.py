"""Job throughput, compared with huey on SQLite and procrastinate on PostgreSQL at equal durability.

Each library runs in one or four processes, which wait for a start signal so that start-up time is not measured.
"""

import asyncio
import atexit
import contextlib
import itertools
import logging
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path

from sqlalchemy import text

from tests.bench import sized
from tests.support.servers.postgresql import PostgreSQLServer

JOBS = sized(150, 2)
"""Jobs per process."""
ROUNDS, PROCESS_COUNTS, LATENCY_SAMPLES, BACKLOG = sized((3, (1, 4), 41, 1_000_000), (1, (1,), 3, 200))
FINISHED_JOBS, FIND_TURNS, FINDS_PER_TURN = sized((10_000, 15, 20), (20, 1, 2))
"""`find` is measured among that many finished jobs, and among ten times as many."""
Row = tuple[str, str, str, str]


def politics(url: str) -> tuple[Callable[[int], object], Callable[[], object]]:
    """Return functions that enqueue jobs and drain the queue."""
    from politics.jobs import Queue

    queue = Queue(url, "bench")

    def work() -> None:
        for job in queue.flush():
            with job:
                pass

    return lambda jobs: [queue.put({"number": number}) for number in range(jobs)], work


def huey(url: str) -> tuple[Callable[[int], object], Callable[[], object]]:
    """Return the same for huey, which deletes a job before running it."""
    from huey import SqliteHuey

    app = SqliteHuey("bench", filename=url.removeprefix("sqlite:///") + ".huey", fsync=True, results=False)
    task = app.task()(nothing)

    def work() -> None:
        while job := app.dequeue():
            app.execute(job)

    return lambda jobs: [task(number) for number in range(jobs)], work


def procrastinate(url: str) -> tuple[Callable[[int], object], Callable[[], object]]:
    """Return the same for procrastinate."""
    from procrastinate import App, PsycopgConnector, SyncPsycopgConnector

    conninfo = url.partition("?")[0]
    putting = App(connector=SyncPsycopgConnector(conninfo=conninfo))
    putting.open()
    atexit.register(putting.close)
    with contextlib.suppress(Exception):  # another process already created the tables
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


CONTENDERS = {entry.__name__: entry for entry in (politics, huey, procrastinate)}


def contend(name: str, url: str, jobs: str) -> None:
    """Enqueue jobs and then run them. Each step waits for a line on stdin and reports on stdout."""
    logging.disable()  # both other libraries log every job
    put, work = CONTENDERS[name](url)
    put(1)
    work()  # warm up the statement caches
    for step in (lambda: put(int(jobs)), work):
        print("ready", flush=True)
        sys.stdin.readline()
        step()
    print("done", flush=True)  # process exit is not measured either


def rates(name: str, url: str, workers: int) -> tuple[float, float]:
    """Return the jobs per second that `workers` processes enqueue, and then complete."""
    command = [sys.executable, "-m", "tests.bench.jobs", name, url, str(JOBS)]
    with contextlib.ExitStack() as stack:
        processes = [
            stack.enter_context(subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True))
            for _ in range(workers)
        ]

        def wait_for_all() -> float:
            for process in processes:
                assert process.stdout
                assert process.stdout.readline() in ("ready\n", "done\n")
            return time.perf_counter()

        wait_for_all()
        times = list[float]()
        for _ in range(2):
            started = time.perf_counter()
            for process in processes:
                assert process.stdin
                process.stdin.write("go\n")
                process.stdin.flush()
            times.append(wait_for_all() - started)
    return JOBS * workers / times[0], JOBS * workers / times[1]


def throughput(kind: str, url: str, peer: str) -> Iterator[Row]:
    """Compare with another library in alternating rounds, with one and with four processes."""
    for workers in PROCESS_COUNTS:
        found: dict[str, list[tuple[float, float]]] = {"politics": [], peer: []}
        for _, name in itertools.product(range(ROUNDS), found):
            found[name].append(rates(name, url, workers))
        for index, what in enumerate(("put", "claim and complete")):
            ours, theirs = (statistics.median(entry[index] for entry in found[name]) for name in found)
            title = f"jobs on {kind}: {what}, concurrency {workers} / {peer}"
            is_comparable = what == "put" or peer != "huey"  # huey's dequeue is not crash-safe
            yield title, f"{ours:.0f} /s", f"{ours / theirs:.2f}", "> 1" if is_comparable else ""


def latency(kind: str, url: str) -> Iterator[Row]:
    """Measure the time from `put` until the job starts in another, idle process."""
    from politics.jobs import Queue

    code = (
        "import sys, time; from politics.jobs import Queue; queue = Queue(sys.argv[1], 'latency')\n"
        f"for _ in range({LATENCY_SAMPLES}):\n"
        "    with queue.claim(): print(time.monotonic(), flush=True)"
    )
    with (
        Queue(url, "latency") as queue,
        subprocess.Popen([sys.executable, "-c", code, url], stdout=subprocess.PIPE, text=True) as worker,
    ):
        waits = []
        for number in range(LATENCY_SAMPLES):
            queue.put(number)
            put = time.monotonic()
            assert worker.stdout
            waits.append(float(worker.stdout.readline()) - put)
            time.sleep(0.05)  # let the worker become idle
    median = statistics.median(waits[1:])
    yield f"jobs on {kind}: put-to-start latency", f"{median * 1e3:.1f} ms", "", ""


def backlog_rows(kind: str, url: str) -> Iterator[Row]:
    """Compare the time of a claim with a backlog of a million jobs and of a hundred."""
    from politics.jobs import Queue

    numbers = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < {})"
    row = "INSERT INTO politics_jobs (queue, state, data, retries, put_at) {} SELECT 'flat {}', 1, '1', 10, 0 FROM n"
    times = []
    for jobs in (100, BACKLOG):
        with Queue(url, f"flat {jobs}") as queue:
            queue._database.run(text(row.format(numbers.format(jobs), jobs)))
            taken = []  # keep the jobs claimed, so that later claims must skip them
            for _ in range(50):
                started = time.perf_counter()
                taken.append(queue.claim(0))
                times.append(time.perf_counter() - started)
    few, many = statistics.median(times[:50]), statistics.median(times[50:])
    yield f"jobs on {kind}: claim, backlog of 1,000,000 / of 100", f"{many * 1e3:.2f} ms", f"{many / few:.2f}", "< 1.5"


def cpu_seconds(server_pids: Sequence[int]) -> float:
    """Return the CPU time of this process and of the server's processes."""
    server_ns = sum(int(Path(f"/proc/{pid}/schedstat").read_text().split()[0]) for pid in server_pids)
    return time.process_time() + server_ns / 1e9


def find_row(kind: str, urls: Sequence[str], server_pids: Callable[[], Sequence[int]]) -> Row:
    """Compare the CPU time of `find` in two new databases, which take turns. The second gets ten times the jobs."""
    from politics.jobs import Queue

    fill = """
        INSERT INTO politics_jobs (queue, state, "key", data, retries, put_at)
        WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < {})
        SELECT 'default', 3, 'video ' || i, '1', 10, 0 FROM n
    """

    def seconds_per_find(queue: Queue) -> float:
        pids = server_pids()
        before = cpu_seconds(pids)
        for _ in range(FINDS_PER_TURN):
            assert queue.find("video 7") == 7
        return (cpu_seconds(pids) - before) / FINDS_PER_TURN

    with Queue(urls[0]) as small, Queue(urls[1]) as large:
        small._database.run(text(fill.format(FINISHED_JOBS)))
        large._database.run(text(fill.format(10 * FINISHED_JOBS)))
        turns = [(seconds_per_find(small), seconds_per_find(large)) for _ in range(FIND_TURNS)]
    few, many = map(statistics.median, zip(*turns, strict=True))
    what = f"jobs on {kind}: CPU of find, among {10 * FINISHED_JOBS:,} finished jobs / {FINISHED_JOBS:,}"
    return what, f"{many * 1e3:.2f} / {few * 1e3:.2f} ms", f"{many / few:.2f}", "<= 1.5"


def find_rows(directory: str, server: PostgreSQLServer) -> Iterator[Row]:
    names = ("few", "many")
    yield find_row("SQLite", [f"sqlite:///{directory}/{name}.db" for name in names], server_pids=list)
    for name in names:
        server.sql(f"CREATE DATABASE {name}")
    yield find_row("PostgreSQL", [server.url_of(name) for name in names], server.processes)


def rows() -> Iterator[Row]:
    with tempfile.TemporaryDirectory(prefix="politics-bench-") as directory, PostgreSQLServer() as server:
        stores = (
            ("SQLite", f"sqlite:///{directory}/jobs.db", "huey"),
            ("PostgreSQL", server.url, "procrastinate"),
        )
        for kind, url, peer in stores:
            yield from throughput(kind, url, peer)
            yield from latency(kind, url)
            yield from backlog_rows(kind, url)
        yield from find_rows(directory, server)


if __name__ == "__main__":
    contend(*sys.argv[1:])
