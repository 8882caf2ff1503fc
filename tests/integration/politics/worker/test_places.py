"""A run that fails, exceeds its time limit or is canceled has the application's line, wherever operators look."""

import contextlib
import json
import sys

import pytest

from election import open_register
from politics import Group, run_history
from tests.support.commands import politics
from tests.support.processes import running
from tests.support.waiting import until

APP = """
import asyncio, json, pathlib, sys, time
from politics import Scheduler, resumable

jobs = Scheduler("shop", store=sys.argv[1], isolate_runs=sys.argv[2] == "isolated", lease_ttl=60, grace=60)

def job(**options):
    return jobs.every("1d", at_start=True, **options)

def parse(text):
    return json.loads(text)  # parse

def wait_for_bank(term):
    pathlib.Path(__file__).with_name(term.name.removeprefix("shop/")).touch(); term.lost.wait()  # wait_for_bank

async def await_bank():
    await asyncio.Event().wait()  # await_bank

@job()
def raises():
    parse("{")

@job()
async def raises_in_a_task():
    async with asyncio.TaskGroup() as tasks:
        tasks.create_task(asyncio.to_thread(parse, "{"))

@job(on_error="done")
@resumable(lambda: ["1", "{"])
def raises_in_an_item(text):
    parse(text)

@job()
def raises_a_long_error():
    raise KeyError("發票" * 200)  # raises_a_long_error

@job(time_limit=3)
def slow(term):
    wait_for_bank(term)
    term.check()

@job(time_limit=3)
async def slow_await():
    await await_bank()

@job(time_limit=3)
@resumable(lambda: [1, 2])
async def slow_item(item):
    await await_bank()

@job()
def canceled(term):
    wait_for_bank(term)

@jobs.manual
async def canceled_while_blocking(term):
    wait_for_bank(term)
    await asyncio.sleep(60)

if __name__ == "__main__":
    jobs.run()
"""
FAILURES = {
    "raises": "parse",
    "raises_in_a_task": "parse",
    "raises_in_an_item": "parse",
    "raises_a_long_error": "raises_a_long_error",
    "slow": "wait_for_bank",
    "slow_await": "await_bank",
    "slow_item": "await_bank",
}
CANCELS = {"canceled": "wait_for_bank", "canceled_while_blocking": "wait_for_bank"}


def place_in(function):
    number = next(number for number, line in enumerate(APP.splitlines(), 1) if line.endswith(f"# {function}"))
    return f"invoices.py:{number} in {function}"


@pytest.mark.parametrize("mode", ["threads", "isolated"])
def test_history_and_status_name_the_line(old_store, tmp_path, mode):
    (tmp_path / "invoices.py").write_text(APP)
    expected = {f"shop/{job}": place_in(function) for job, function in (FAILURES | CANCELS).items()}
    with (
        running(sys.executable, tmp_path / "invoices.py", old_store, mode),
        contextlib.closing(open_register(old_store)) as register,
    ):
        until(lambda: len(run_history("shop", store=register)) == len(FAILURES))
        Group("shop/canceled_while_blocking", store=register).trigger()  # now that it cannot hold up the others
        for job in CANCELS:
            until((tmp_path / job).exists)
            assert Group(f"shop/{job}", store=register).cancel()
        until(lambda: len(run_history("shop", store=register)) == len(expected))
        until(lambda: not any(lease.running for lease in Group("shop", store=register).status().leases))

        for command in ("history", "status"):
            rows = json.loads(politics(command, "shop", "--json", "--store", old_store).out)
            assert {row["group"]: row.get("where") for row in rows} == expected
            items = {row["group"]: row["item"] for row in rows if row.get("item")}
            assert items == {"shop/raises_in_an_item": "{", "shop/slow_item": "1"}
            text = politics(command, "shop", "--store", old_store).out
            assert text.count("at invoices.py:") == len(expected)
            assert str(tmp_path / "invoices.py") not in text
