"""The cost of one item of a resumable job in each store, and how a run's time and memory grow with its items.

The items are empty. Their baseline is a renewal of another lease in the same store, which is one write.
"""

import contextlib
import itertools
import statistics
import threading
import time
import tracemalloc
from collections.abc import Callable, Iterator

from election import Candidate, LeasePolicy, Register
from election.stores import open_register
from politics import TokenWorker, resumable
from tests.bench import sized
from tests.bench.election import Row, free
from tests.bench.stores import RAW, serving
from tests.hosts.kinds import KINDS
from tests.support.servers.kubernetes import KUBERNETES_BIN, Kubernetes

PAIRS = sized(200, 3)
SMALL, LARGE = sized((10_000, 100_000), (10, 100))
_groups = (f"resuming-{number}" for number in itertools.count())


def run_once(register: Register, items: int, function: Callable[[int], object]) -> None:
    """Run a job with so many items, which its source does not return in order."""
    ended = threading.Event()

    def see(event) -> None:
        if event.kind == "slot_done":
            ended.set()

    free(register, group := next(_groups))
    worker = TokenWorker(group=group, store=register, iteration_length=3600, announce=False, on_event=see)
    worker.start(resumable(lambda: [number * 7919 % items for number in range(items)])(function))
    try:
        assert ended.wait(3600)
    finally:
        worker.stop()


def item_rows(store: str, register: Register) -> Iterator[Row]:
    """Each item times one renewal, so the time between two items is the loop's own."""
    free(register, "bench")
    spans = []

    def renew(_item: int) -> None:
        started = time.perf_counter()
        term.renew()
        spans.append((started, time.perf_counter()))

    with Candidate(register, "bench", LeasePolicy(ttl=10)).campaign() as term:
        run_once(register, PAIRS, renew)
    renewal = statistics.median(end - start for start, end in spans)
    item = statistics.median(after[0] - before[1] for before, after in itertools.pairwise(spans))
    yield f"{store}: an empty item of a resumable job / a renewal", f"{item * 1e6:.0f} us", f"{item / renewal:.2f}", ""


def growth_rows(register: Register) -> Iterator[Row]:
    """Measure whole runs. Memory peaks once the items are sorted, so it is traced only until the first item."""
    seconds, peaks = {}, {}
    for items in (SMALL, LARGE):

        def note_peak(item: int, items: int = items) -> None:
            if item == 0:
                peaks[items] = tracemalloc.get_traced_memory()[1]
                tracemalloc.stop()

        tracemalloc.start()
        started = time.process_time()
        run_once(register, items, note_peak)
        seconds[items] = time.process_time() - started
    what = f"per item of a run with {LARGE:,} / with {SMALL:,}"
    time_ratio, memory_ratio = (each[LARGE] / LARGE / (each[SMALL] / SMALL) for each in (seconds, peaks))
    yield f"memcached: CPU time {what}", f"{seconds[LARGE]:.1f} s in all", f"{time_ratio:.2f}", "<= 1.3"
    yield f"memcached: memory {what}", f"{peaks[LARGE] / 1e6:.1f} MB in all", f"{memory_ratio:.2f}", "<= 1.3"


def rows() -> Iterator[Row]:
    for store in RAW:
        with serving(KINDS[store]) as (url, _servers), contextlib.closing(open_register(url)) as register:
            yield from item_rows(store, register)
            if store == "memcached":
                yield from growth_rows(register)
    if KUBERNETES_BIN:
        with Kubernetes() as server, contextlib.closing(open_register(server.url)) as register:
            yield from item_rows("kubernetes", register)
