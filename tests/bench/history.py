"""What run history costs: store requests per run and while idle, and the time to append to a full history."""

import collections
import contextlib
import threading
import time
from collections.abc import Iterator

from election import open_register
from politics import Term, TokenWorker
from politics.worker.history.cell import history_key
from politics.worker.history.retention import MAX_RUNS
from politics.worker.history.runs import DONE
from politics.worker.history.writer import HistoryWriter, local_run
from tests.bench import sized
from tests.bench.election import Row, free, interleaved, memcached

RUNS, IDLE_SECONDS = sized((150, 3.0), (3, 0.2))


def counting(register, name: str) -> collections.Counter[str]:
    """Count the reads and swaps of the history of `name`, on any connection to this kind of store."""
    counts = collections.Counter[str]()

    def wrap(method: str) -> None:
        call = getattr(type(register), method)

        def counted(self, key: str, *args):
            counts[method] += key == history_key(name)
            return call(self, key, *args)

        setattr(type(register), method, counted)

    wrap("read")
    wrap("swap")
    return counts


def request_rows(store: str) -> Iterator[Row]:
    """A worker that runs every 20 ms, and then one that waits for its schedule."""
    runs, enough = [], threading.Event()

    def job(term: Term) -> None:
        runs.append(term.iteration)
        if len(runs) >= RUNS:
            enough.set()

    with contextlib.closing(open_register(store)) as register:
        free(register, "busy", "idle")
        busy, idle = counting(register, "busy"), counting(register, "idle")
        worker = TokenWorker(group="busy", iteration_length=0.02, sticky=True, announce=False, store=register)
        worker.start(job)
        enough.wait()
        worker.stop()
        for method, what in (("read", "reads"), ("swap", "writes")):
            yield (
                f"history: {what} per run",
                f"{busy[method]} in {len(runs)} runs",
                f"{busy[method] / len(runs):.2f}",
                "<= 1",
            )
        worker = TokenWorker(group="idle", schedule="0 0 1 1 *", announce=False, store=register)
        worker.start(job)
        time.sleep(IDLE_SECONDS)
        worker.stop()
        yield "history: requests while idle", f"{idle.total()} in {IDLE_SECONDS:g} s", str(idle.total()), "<= 0"


def append_rows(store: str) -> Iterator[Row]:
    """One append to a full history, including its thread, against one bare read of the same cell."""
    with contextlib.closing(open_register(store)) as register:
        writer, numbers = HistoryWriter(register), iter(range(1, 10**9))

        def append() -> None:
            number = next(numbers)
            writer.add(
                "full", local_run(time.time_ns() // 10**6, number % 97 / 7, DONE, iteration=number, fence=number)
            )
            writer.close()

        for _ in range(MAX_RUNS):
            append()
        seconds = interleaved(10, append=append, read=lambda: register.read(history_key("full")))
        figure = f"{seconds['append'] * 1e3:.2f} ms, {len(register.read(history_key('full')).data)} bytes"
        yield "history: background append, against a read", figure, f"{seconds['append'] / seconds['read']:.1f}", ""


def rows() -> Iterator[Row]:
    """Yield the rows of this benchmark."""
    with memcached() as port:
        yield from request_rows(f"memcached://127.0.0.1:{port}")
        yield from append_rows(f"memcached://127.0.0.1:{port}")
