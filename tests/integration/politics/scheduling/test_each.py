"""`Scheduler.each` in real processes, whose rows are edited while they run."""

import contextlib
import json
import sys
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from election import look, open_register
from election.record import is_retired
from politics import Group
from tests.support.processes import Process, python, running
from tests.support.servers.memcached import Memcached
from tests.support.waiting import DEADLINE, until

Run = dict[str, Any]
TICK = 0.5


class Shop:
    """Processes that follow the same rows."""

    def __init__(self, folder: Path, store: str, stack: contextlib.ExitStack) -> None:
        self.store = store
        self.processes: list[Process] = []
        self._rows = folder / "rows"
        self._stack = stack

    def save(self, **rows: float | None) -> None:
        draft = self._rows.with_name("draft")
        draft.write_text(json.dumps(rows))
        draft.replace(self._rows)

    def open(self, **options: Any) -> Process:
        given = json.dumps({"store": self.store} | options)
        command = running(sys.executable, "-m", "tests.support.programs.entries", self._rows, given)
        process = self._stack.enter_context(command)
        self.processes.append(process)
        process.line("entries:")
        return process

    def runs(self, key: str) -> list[Run]:
        runs = [json.loads(line) for process in self.processes for line in process.lines if line.startswith("{")]
        return [run for run in runs if run["key"] == key]

    def ticks(self, key: str) -> list[float]:
        return sorted(run["tick"] for run in self.runs(key))

    def is_removed(self, key: str) -> bool:
        with contextlib.closing(open_register(self.store)) as register:
            record = look(register, f"shop/report/{key}")
        return record is not None and is_retired(record)

    def assert_that_reruns_are_takeovers(self, key: str) -> None:
        first_attempts = [run["tick"] for run in self.runs(key) if not run["takeover"]]
        assert len(set(first_attempts)) == len(first_attempts)


@pytest.fixture
def shop(tmp_path: Path, old_store: str) -> Iterator[Shop]:
    with contextlib.ExitStack() as stack:
        yield Shop(tmp_path, old_store, stack)


def test_edit_fires_no_past_tick_in_either_process(shop: Shop) -> None:
    shop.save(steady=TICK, edited=None)
    shop.open()
    shop.open()
    until(lambda: len(shop.runs("steady")) > 1, "ticks that the edited row must not catch up on")
    edited_at = time.time()
    shop.save(steady=TICK, edited=TICK, added=TICK)
    for key in ("edited", "added"):
        until(lambda key=key: len(shop.runs(key)) > 1, f"two runs of {key}")
        assert shop.ticks(key)[0] > edited_at - 0.1  # a tick's clock may lag by milliseconds
        shop.assert_that_reruns_are_takeovers(key)


def test_isolated_entry_gets_its_key_in_another_process(shop: Shop) -> None:
    shop.save()
    scheduler = shop.open(isolate_runs=True)
    shop.save(new=None)
    Group("shop/report/new", store=shop.store).trigger().wait(DEADLINE)
    [run] = until(lambda: shop.runs("new"), "its output")
    assert run["pid"] != scheduler.popen.pid


@pytest.mark.nightly
def test_row_that_is_enabled_again_has_no_ticks_from_its_absence(shop: Shop) -> None:
    shop.save(steady=TICK, returning=TICK)
    processes = [shop.open(), shop.open()]
    until(lambda: shop.runs("returning"), "a run")
    shop.save(steady=TICK)
    for process in processes:
        process.line("1 removed")
    until(lambda: shop.is_removed("returning"), "a retired record")
    removed_at = time.time()
    until(lambda: shop.ticks("steady")[-1] > removed_at + 2 * TICK, "ticks during the absence")
    returned_at = time.time()
    shop.save(steady=TICK, returning=TICK)
    until(lambda: shop.ticks("returning")[-1] > returned_at, "a run after the return")
    assert not [tick for tick in shop.ticks("returning") if removed_at < tick < returned_at - 0.1]


@pytest.mark.nightly
def test_killed_entry_is_rerun_and_the_others_lose_no_tick(shop: Shop) -> None:
    shop.save(steady=TICK, hang=None)
    victim = shop.open()
    until(lambda: shop.runs("steady"), "a run")
    Group("shop/report/hang", store=shop.store).trigger()
    [first] = until(lambda: shop.runs("hang"), "the first attempt")
    survivor = shop.open()
    victim.kill()
    killed_at = time.time()
    until(lambda: len(shop.runs("hang")) > 1, "the rerun")
    assert shop.runs("hang")[1] == first | {"takeover": True, "pid": survivor.popen.pid}
    until(lambda: shop.ticks("steady")[-1] > killed_at, "a later tick")
    numbers = sorted({round(tick / TICK) for tick in shop.ticks("steady")})
    assert numbers == list(range(numbers[0], numbers[-1] + 1))
    shop.assert_that_reruns_are_takeovers("steady")


@pytest.mark.nightly
def test_edit_while_memcached_restarts_applies_from_when_it_was_seen(tmp_path: Path) -> None:
    with Memcached() as server, contextlib.ExitStack() as stack:
        shop = Shop(tmp_path, server.url, stack)
        shop.save(edited=None, steady=TICK)
        process = shop.open()
        until(lambda: shop.runs("steady"), "a run")
        server.stop()
        edited_at = time.time()
        shop.save(edited=TICK, steady=TICK, marker=None)
        process.line("entries: 3")
        seen_at = time.time()
        server.start()  # it grants no lease for several ticks
        until(lambda: shop.runs("edited"), "a run of the edited row")
        assert edited_at - 0.1 < shop.ticks("edited")[0] <= seen_at + TICK


def test_process_exits_although_its_async_source_hangs(old_store: str) -> None:
    code = """if True:
        import asyncio, sys
        from politics import Scheduler

        async def rows():
            print("called")
            await asyncio.Event().wait()

        jobs = Scheduler("shop", store=sys.argv[1], announce=False)
        jobs.each(rows, name="report")(lambda key: None)
        jobs.run()
    """
    with python(code, old_store) as process:
        process.line("called")
        assert process.stop() == 0
