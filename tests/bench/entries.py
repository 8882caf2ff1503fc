"""What the entries of `Scheduler.each` cost one process on Redis: an import, idling, "Run now" and a burst."""

import contextlib
import functools
import time
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta

from election import Register, look, open_register
from election.record import State
from politics import Group, Scheduler
from tests.bench import sized
from tests.bench.election import Row, free
from tests.support.registers import with_timeout
from tests.support.servers.redis import RedisServer
from tests.support.waiting import SOON, until

ENTRIES = sized(2000, 6)
DUE_TOGETHER = ENTRIES // 2
YEARLY = "0 3 1 1 *"
IDLE_SECONDS = sized(20, 0.5)
SETTLE_SECONDS = sized(20, 3)
"""Enough for every edited entry to write its record before the tick."""
PATIENCE_SECONDS = 300
REFRESH_SECONDS = 10


def wait_until_recorded(register: Register, leases: list[str]) -> None:
    """Wait until the scheduler has replaced the records from `free`, and released them."""

    def is_recorded(lease: str) -> bool:
        record = look(register, lease)
        return record is not None and record.fence > 1 and record.state is State.OPEN

    for lease in leases:  # one by one, because polling them all would slow the scheduler down
        until(functools.partial(is_recorded, lease), f"the record of {lease}", seconds=PATIENCE_SECONDS)


def rows() -> Iterator[Row]:
    table: dict[int, str | None] = {}
    started: dict[int, float] = {}

    def report(key: int) -> None:
        started[key] = time.time()

    with RedisServer() as server, contextlib.closing(open_register(with_timeout(SOON, server.url))) as register:
        jobs = Scheduler("bench", store=server.url, announce=False)
        jobs.each(table.copy, refresh=REFRESH_SECONDS)(report)
        source = "bench/report/_source"
        leases = [f"bench/report/{key}" for key in range(ENTRIES)]
        free(register, source, *leases)
        with jobs:
            wait_until_recorded(register, [source])

            def save(rows: dict[int, str | None]) -> None:
                table.update(rows)
                Group(source, store=server.url).trigger()  # instead of waiting for the next refresh

            began = time.monotonic()
            save(dict.fromkeys(range(ENTRIES), YEARLY))
            wait_until_recorded(register, leases)
            yield f"importing {ENTRIES:,} entries", f"{time.monotonic() - began:.1f} s", "", ""

            time.sleep(IDLE_SECONDS / 4)  # it reads each new record once more
            cpu_before = time.process_time()
            time.sleep(IDLE_SECONDS)
            share = (time.process_time() - cpu_before) / IDLE_SECONDS
            yield f"{ENTRIES:,} idle entries, CPU", f"{share:.1%} of a core", "", ""

            del table[ENTRIES - 1]  # to stay within the limit
            new_row = f"bench/report/{ENTRIES}"
            free(register, new_row)
            began = time.monotonic()
            table[ENTRIES] = None
            Group(new_row, store=server.url).trigger().wait(PATIENCE_SECONDS)
            seconds = time.monotonic() - began
            yield '"Run now" on a new row / refresh', f"{seconds:.1f} s", f"{seconds / REFRESH_SECONDS:.2f}", "<= 0.5"

            started.clear()
            due = datetime.now(UTC).replace(microsecond=0) + timedelta(seconds=SETTLE_SECONDS)
            save(dict.fromkeys(range(DUE_TOGETHER), f"{due.second} {due.minute} {due.hour} * * *"))
            until(lambda: len(started) == DUE_TOGETHER, "every run", seconds=PATIENCE_SECONDS)
            delay = max(started.values()) - due.timestamp()
            yield f"{DUE_TOGETHER:,} entries due together", f"the last starts after {delay:.1f} s", "", ""
