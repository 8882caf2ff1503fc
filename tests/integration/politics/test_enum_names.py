"""A member of a `(str, Enum)` is stored and announced by its value, or else refused."""

import contextlib
import enum
import threading
import uuid
from concurrent.futures import ThreadPoolExecutor

import pytest

from election import BadPolicy, open_register
from politics import Lock, ReadWriteLock, Registry, Scheduler, Semaphore, ShardWorker, TokenWorker, feed
from tests.support.waiting import DEADLINE, until


class Mailer(TokenWorker):
    def perform(self, term):
        pass


class Indexer(ShardWorker):
    shards = 1

    def perform(self, shard, term):
        term.lost.wait()


@pytest.fixture
def names():
    return enum.Enum(f"Names{uuid.uuid4().hex[:8]}", {"STOCK": "stock", "PRICES": "prices"}, type=str)


@pytest.fixture
def store(tmp_path):
    return f"sqlite:///{tmp_path}/leases.db"


def stored_names(store):
    with contextlib.closing(open_register(store)) as register:
        return list(register.names())


def run_until(worker, condition):
    worker.start()
    try:
        until(condition)
    finally:
        worker.stop()


def use_lock(name, store):
    Lock(name, store=store).acquire().resign()


def use_semaphore(name, store):
    Semaphore(name, 2, store=store).acquire().resign()


def use_reader(name, store):
    ReadWriteLock(name, store=store).read.acquire().resign()


def use_waiting_writer(name, store):
    lock = ReadWriteLock(name, store=store)
    with ThreadPoolExecutor() as threads, lock.read:
        writing = threads.submit(lock.write.acquire, DEADLINE)
        until(lambda: len(stored_names(store)) > 1)
    writing.result().resign()


def use_worker(name, store):
    run_until(Mailer(group=name, store=store, announce=False), lambda: stored_names(store))


def use_shards(name, store):
    run_until(Indexer(group=name, store=store, announce=False), lambda: stored_names(store))


def use_scheduler(name, store, job="report"):
    scheduler = Scheduler(name, store=store, announce=False)
    has_run = threading.Event()
    scheduler.every(1, name=job)(has_run.set)
    run_until(scheduler, has_run.is_set)


def use_job(name, store):
    use_scheduler("shop", store, job=name)


def use_feed(name, store):
    with feed(name, [], store=store):
        pass


@pytest.mark.parametrize("use", [use_lock, use_reader, use_waiting_writer, use_worker])
def test_member_is_stored_by_its_value(use, names, store):
    use(names.STOCK, store)
    assert {name.partition("/")[0] for name in stored_names(store)} == {"stock"}


@pytest.mark.parametrize(
    ("use", "options"),
    [
        (use_lock, "?prefix=staging"),
        (use_semaphore, ""),
        (use_worker, "?prefix=staging"),
        (use_shards, ""),
        (use_scheduler, ""),
        (use_job, ""),
        (use_feed, ""),
    ],
)
def test_member_is_refused_where_its_stored_name_would_differ(use, options, names, store):
    with pytest.raises(BadPolicy, match=r"\.value"):
        use(names.STOCK, store + options)
    assert stored_names(store) == []
    use(names.STOCK.value, store + options)


def test_str_enum_is_accepted(store):
    use_semaphore(enum.StrEnum("Names", ["STOCK"]).STOCK, store)
    assert all(name.startswith("stock/") for name in stored_names(store))


def test_member_is_announced_over_mdns_by_its_value(names):
    app = uuid.uuid4().hex
    with Registry(app) as provider, Registry() as client:
        provider.register(names.STOCK, url="http://localhost:8000", metadata={"table": names.PRICES})
        (found,) = until(lambda: client.providers(f"distributed://{app}/stock"))
        assert found.metadata == {"table": "prices"}
