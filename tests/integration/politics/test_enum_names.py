"""A member of a `(str, Enum)` gets one warning, and only where it is not stored or announced by its value."""

import contextlib
import enum
import threading
import uuid
from concurrent.futures import ThreadPoolExecutor

import pytest

from election import open_register
from politics import Lock, ReadWriteLock, Registry, Scheduler, Semaphore, ShardWorker, TokenWorker, feed, items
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


def warnings_in(caplog):
    return [message for message in caplog.messages if ".value" in message]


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


@pytest.mark.parametrize(
    ("use", "options", "is_formatted"),
    [
        (use_lock, "", False),
        (use_lock, "?prefix=staging", True),
        (use_semaphore, "", True),
        (use_reader, "", False),
        (use_waiting_writer, "", True),
        (use_worker, "", False),
        (use_worker, "?prefix=staging", True),
        (use_shards, "", True),
        (use_scheduler, "", True),
        (use_job, "", True),
    ],
)
def test_warning_matches_what_is_stored(use, options, is_formatted, names, store, caplog):
    use(names.STOCK, store + options)
    assert any(f"{names.STOCK}" in name for name in stored_names(store + options)) == is_formatted
    assert len(warnings_in(caplog)) == int(is_formatted)


@pytest.mark.parametrize("failures", [0, 1])
def test_feed_is_reported_once_it_stores_a_failed_item(failures, names, store, caplog):
    with feed(names.STOCK, ["order"], store=store) as batch:
        work = items(batch)
        for attempt, _ in enumerate(work):
            with work:
                if attempt < failures:
                    raise OSError("out of stock")
    assert len(warnings_in(caplog)) == failures


@pytest.mark.parametrize("uses_mdns", [True, False])
def test_service_name_is_reported_only_over_mdns(uses_mdns, names, store, caplog):
    with Registry(uuid.uuid4().hex, store=None if uses_mdns else store) as registry:
        registry.register(names.STOCK, url="http://localhost:8000")
    assert len(warnings_in(caplog)) == int(uses_mdns)


def test_each_class_is_reported_once(names, store, caplog):
    use_semaphore(names.STOCK, store)
    use_semaphore(names.PRICES, store)
    [warning] = warnings_in(caplog)
    assert f"{names.STOCK}" in warning


def test_str_enum_is_not_reported(store, caplog):
    use_semaphore(enum.StrEnum("Names", ["STOCK"]).STOCK, store)
    assert warnings_in(caplog) == []


def test_group_that_is_announced_over_mdns_is_reported(names, store, caplog):
    run_until(Mailer(group=names.STOCK, store=store), lambda: warnings_in(caplog))
    assert f"{names.STOCK}" in warnings_in(caplog)[0]


@pytest.mark.parametrize("uses_mdns", [True, False])
def test_metadata_is_reported_only_over_mdns(uses_mdns, names, store, caplog):
    with Registry(uuid.uuid4().hex, store=None if uses_mdns else store) as registry:
        registry.register(uuid.uuid4().hex, url="http://localhost:8000", metadata={"table": names.STOCK})
    assert len(warnings_in(caplog)) == int(uses_mdns)
