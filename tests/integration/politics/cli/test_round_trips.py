"""No command needs a round trip for each lease. Add every command that reads many leases to `COMMANDS`."""

import contextlib
import functools
import secrets
import tempfile
from collections.abc import Callable
from dataclasses import replace
from typing import NamedTuple

import pytest

from election import open_register
from election.admin.many_leases import read_cells
from election.record import decode
from election.register import Swap
from politics import Lock, Scheduler, ShardWorker, run_history
from politics.worker.cron.job_list import list_key, overflow_key
from politics.worker.cron.scheduler_jobs import scheduler_jobs
from politics.worker.history.cell import history_key
from tests.support.commands import politics
from tests.support.registers import client, with_prefix, with_timeout
from tests.support.servers.memcached import Memcached
from tests.support.servers.proxy import Proxy
from tests.support.servers.redis import RedisServer
from tests.support.waiting import DEADLINE, SOON, until

pytestmark = pytest.mark.xdist_group("round trips")

FEW = 4
MANY = 40
YEAR_MS = 365 * 86_400_000
SHOP = f"shop-{secrets.token_hex(4)}"


def lock_names(size):
    """Each of these could be a shard of a group of its own."""
    return [f"tenant{number}/7" for number in range(size)]


def run_application(store, size):
    class Mailer(ShardWorker):
        group = "mailer"
        shards = size

        def perform(self, shard, term):
            term.lost.wait()

    scheduler = Scheduler(SHOP, store=store)
    for number in range(size):
        scheduler.every(1, name=f"job{number}")(lambda: None)
    mailer = Mailer(store=store, announce=False)
    with scheduler, mailer:
        until(lambda: len(mailer.owned) == size)
        until(lambda: len({run.group for run in run_history(SHOP, store=store)}) == size)
    for name in lock_names(size):
        with Lock(name, store=store):
            pass


@functools.cache
def all_cells(size):
    """Return what `size` jobs, `size` shards and `size` locks leave in a store. The locks are a year old."""
    with tempfile.TemporaryDirectory() as folder, contextlib.closing(open_register(f"sqlite:///{folder}/db")) as store:
        run_application(store, size)
        leases = list(store.names())
        found = read_cells(store, [*leases, *map(history_key, leases), list_key(SHOP)])
    cells = {key: cell.data for key, cell in found.items()}
    for name in lock_names(size):
        record = decode(name, cells[name])
        cells[name] = replace(record, at_ms=record.at_ms - YEAR_MS, fence=record.fence - YEAR_MS).encode()
    return cells


def lost_job_list(size):
    return {key: data for key, data in all_cells(size).items() if key != list_key(SHOP)}


def overflowed_job_list(size):
    return lost_job_list(size) | {overflow_key(SHOP): b"1"}


class Command(NamedTuple):
    """`shows` is a part of the output that proves that the command did its work."""

    line: str
    shows: str
    cells: Callable[[int], dict[str, bytes]] = all_cells


COMMANDS = [
    Command("status", "job{last}"),
    Command("status --json", "tenant{last}"),
    Command("status --check", "{shop}"),
    Command("status {shop}", "job{last}"),
    Command("status {shop} --check", "{shop}"),
    Command("status mailer --json", "0-{last}"),
    Command("status mailer --check", "an owner"),
    Command("status {locks}", "tenant{last}"),
    Command("history", "job{last}"),
    Command("history {shop}", "job{last}"),
    Command("pause {shop}", "job{last} is paused"),
    Command("pause {shop}", "job{last} is paused", lost_job_list),
    Command("pause {shop}", "job{last} is paused", overflowed_job_list),
    Command("resume {shop}", "job{last} is not paused"),
    Command("trigger {shop}", "is a scheduler"),
    Command("cancel {shop}", "is a scheduler"),
    Command("forget {shop} --yes", "retired {shop}"),
    Command("forget mailer --yes", "retired mailer"),
    Command("forget --unused-for 30d --yes", "removed: {size} "),
    pytest.param(Command("doctor", "leases"), marks=pytest.mark.nightly),
]


@pytest.fixture(scope="module")
def redis():
    with RedisServer() as server:
        yield server


@pytest.fixture(autouse=True)
def _poll_once(monkeypatch):
    """Keep `status` from waiting for the stopped workers. How often it polls meanwhile would depend on the host.

    `doctor` would also poll for announcements for as long as it runs, and read the leases of other tests' workers.
    """
    monkeypatch.setattr("politics.cli.doctor._discover_peers", lambda *_: contextlib.nullcontext(lambda: ([], "")))
    monkeypatch.setattr("politics.cli.doctor._discover_services", lambda _: contextlib.nullcontext(lambda: ({}, False)))
    monkeypatch.setattr("politics.cli.status.discover_peers", lambda *_args, **_options: contextlib.nullcontext(list))
    monkeypatch.setattr("politics.cli.status.RECHECK_SECONDS", 0.0)
    monkeypatch.setattr("politics.cli.check.RECHECK_SECONDS", 0.0)
    monkeypatch.setattr("politics.cli.check.TIMEOUT_SECONDS", DEADLINE)


def load(url, cells):
    """Copy cells into a store, as if its own clients had written them."""
    with client(url) as register:
        generation = register.generation(register.swap("\tfirst", b"1", None))
        swaps = []
        for key, data in cells.items():
            stored = replace(decode(key, data), store=generation).encode() if key.isprintable() else data
            swaps.append(Swap(key, stored, None))
        assert all(register.swap_many(swaps))


def count_round_trips(server, command, size):
    url = with_timeout(SOON, with_prefix(server.url, secrets.token_hex(4)))
    load(url, command.cells(size))
    fields = {"shop": SHOP, "size": size, "last": size - 1, "locks": " ".join(lock_names(size))}
    with Proxy(server.port) as proxy:
        proxied = url.replace(f":{server.port}", f":{proxy.port}")
        ended = politics(*command.line.format(**fields).split(), "--store", proxied)
    assert command.shows.format(**fields) in ended.said
    return proxy.request_count


def check_growth(server, command):
    few = count_round_trips(server, command, FEW)
    many = count_round_trips(server, command, MANY)
    assert many - few < (MANY - FEW) / 2  # the proxy may receive a large batch in several pieces


@pytest.mark.parametrize("command", COMMANDS, ids=lambda command: f"{command.line}, {command.cells.__name__}")
def test_round_trips_do_not_grow_with_the_leases(redis, command):
    check_growth(redis, command)


def test_one_request_shows_that_a_job_is_no_each(redis):
    url = with_timeout(SOON, with_prefix(redis.url, secrets.token_hex(4)))
    load(url, all_cells(FEW))
    with Proxy(redis.port) as proxy, client(url.replace(f":{redis.port}", f":{proxy.port}")) as register:
        register.read("connect")
        before = proxy.request_count
        assert scheduler_jobs(register, f"{SHOP}/job0") == []
        assert proxy.request_count - before == 1


def test_histories_are_emptied_in_batches_where_they_cannot_be_deleted():
    with Memcached() as server:
        check_growth(server, Command("forget {shop} --yes", "retired {shop}"))
