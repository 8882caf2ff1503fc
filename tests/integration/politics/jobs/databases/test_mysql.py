"""Behaviour specific to MySQL and MariaDB."""

import math
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta

import pytest
from sqlalchemy import inspect, text

from election.errors import StoreUnavailable, StoreUnusable
from politics.jobs import Queue
from politics.jobs.tables import metadata
from tests.integration.politics.jobs.conftest import Make
from tests.support.queues import drained, row, taken
from tests.support.servers.mysql import MYSQLD, MySQLServer
from tests.support.waiting import until

pytestmark = [pytest.mark.nightly, pytest.mark.xdist_group("jobs in mysql")]


@pytest.fixture
def url(mysql: MySQLServer) -> str:
    return mysql.url


@pytest.fixture
def settings(mysql: MySQLServer) -> Iterator[MySQLServer]:
    """The server, with its global settings restored after the test."""
    names = (
        "time_zone",
        "sql_mode",
        "wait_timeout",
        "binlog_format",
        "character_set_server",
        "completion_type",
    )
    before = {name: mysql.sql(f"SELECT @@GLOBAL.{name}")[0][0] for name in names}
    yield mysql
    mysql.sql("SET GLOBAL TRANSACTION ISOLATION LEVEL REPEATABLE READ")
    for name, value in before.items():
        mysql.sql(f"SET GLOBAL {name} = %s", value)


def test_schema_matches_the_other_databases(queue: Queue) -> None:
    queue.put(1)
    with queue._database.transaction() as connection:
        found = inspect(connection)
        for name, table in metadata.tables.items():
            there = {column["name"] for column in found.get_columns(name)}
            assert there - {*table.columns.keys()} == ({"urgency", "open_key"} if name == "politics_jobs" else set())


def test_keys_are_compared_byte_for_byte(queue: Queue) -> None:
    keys = ["a", "A", "ä", "a ", "😀", "😁", "ß", "ss", "🔑" * 125]
    numbers = [queue.put(key, key=key) for key in keys]
    assert len(set(numbers)) == len(keys)
    assert [queue.put(key, key=key) for key in keys] == numbers
    assert drained(queue) == keys


def test_extreme_values_are_stored_intact(make: Make) -> None:
    queue = make(keep=math.inf)
    large = "é" * 500_000
    queue.put("low", priority=-(2**31))
    queue.put(large, priority=2**31 - 1)
    with taken(queue) as job:
        assert job.data == large
        job.keep_result(large)
    assert taken(queue).data == "low"
    assert len(row(queue, job.id).result) > 1_000_000


def test_global_server_settings_have_no_effect(settings: MySQLServer) -> None:
    settings.sql("SET GLOBAL time_zone = '+09:00'")
    settings.sql("SET GLOBAL sql_mode = 'ANSI,NO_BACKSLASH_ESCAPES,NO_ZERO_DATE'")
    settings.sql("SET GLOBAL TRANSACTION ISOLATION LEVEL SERIALIZABLE")
    settings.sql("SET GLOBAL character_set_server = 'latin1'")
    settings.sql("SET GLOBAL completion_type = 'CHAIN'")
    with Queue(settings.url, "settings", retries=1, backoff=0.0) as queue:
        queue.put("quo\\\"ted' %s 😀")
        assert settings.sql("SELECT COUNT(*) FROM politics_jobs WHERE queue = 'settings'") == [(1,)]  # committed
        with taken(queue) as job:
            assert job.data == "quo\\\"ted' %s 😀"
            raise ValueError("'\\ %d")
        assert "'\\ %d" in row(queue, job.id).error
        later = queue.put("later", run_at=timedelta(seconds=0.2))
        assert {taken(queue).id, taken(queue).id} == {job.id, later}
        (put_at,) = settings.sql("SELECT put_at - UNIX_TIMESTAMP() FROM politics_jobs WHERE id = %s", later)[0]
        assert abs(put_at) < 600


def test_connection_closed_by_wait_timeout_is_replaced(settings: MySQLServer) -> None:
    settings.sql("SET GLOBAL wait_timeout = 1")
    with Queue(settings.url, "idle") as queue:
        queue.put(1)
        mine = "SELECT 1 FROM information_schema.processlist WHERE command = 'Sleep' AND time < 600"
        until(lambda: not settings.sql(mine), "the end of all idle connections")
        queue.put(2)
        assert drained(queue) == [1, 2]


def test_claim_uses_the_index_without_sorting(queue: Queue) -> None:
    queue.put_many(range(1000))
    first = queue._job_table()._first
    explain = "EXPLAIN FORMAT=TRADITIONAL" if MYSQLD else "EXPLAIN"
    queue._database.run(first)
    with queue._database.transaction() as connection:
        sql, _, fixed = first.compiled(connection.dialect)
        plan = connection.exec_driver_sql(f"{explain} {sql}", fixed).mappings().all()[0]
    assert (plan["key"], "filesort" in plan["Extra"]) == ("politics_jobs_next", False)


def test_concurrent_claims_get_different_jobs(make: Make) -> None:
    one = make()
    one.put_many(range(8))
    gate = threading.Barrier(8)

    def claim(_: int) -> object:
        with make() as queue:
            queue.size()
            gate.wait()
            job = queue.claim(0)
            return job and job.data

    with ThreadPoolExecutor(8) as pool:
        assert sorted(map(repr, pool.map(claim, range(8)))) == [repr(number) for number in range(8)]


def test_deadlocked_transaction_is_retried(make: Make, mysql: MySQLServer) -> None:
    queue = make()
    first, second = queue.put_many([1, 2])
    job = taken(queue)
    with mysql.connection(autocommit=False) as other, ThreadPoolExecutor(1) as pool:
        cursor = other.cursor()
        cursor.execute("SELECT 1 FROM politics_jobs WHERE id = %s FOR UPDATE", [second])

        def both() -> None:
            queue._database.run_in_transaction(
                lambda connection: [
                    connection.execute(text(f"UPDATE politics_jobs SET error = 'x' WHERE id = {number}"))
                    for number in (first, second)
                ]
            )

        waiting = pool.submit(both)
        locked = "SELECT 1 FROM information_schema.innodb_trx WHERE trx_state = 'LOCK WAIT'"
        until(lambda: mysql.sql(locked), "a lock")
        cursor.executemany(
            "INSERT INTO politics_queues VALUES (%s, 0)", [(f"{queue.name} {each}",) for each in range(50)]
        )
        cursor.execute("SELECT 1 FROM politics_jobs WHERE id = %s FOR UPDATE", [first])
        other.rollback()
        waiting.result()
    assert [row(queue, number).error for number in (first, second)] == ["x", "x"]
    assert job.remaining() > 0


def test_missing_permissions_are_a_permanent_error(mysql: MySQLServer, queue: Queue) -> None:
    queue.put(1)
    mysql.sql("CREATE USER reader@127.0.0.1")
    mysql.sql("GRANT SELECT ON politics.* TO reader@127.0.0.1")
    with Queue(mysql.url_of("politics", "reader"), queue.name) as reader:
        for use in (lambda: reader.put(2), reader.claim):
            with pytest.raises(StoreUnavailable, match="permission denied") as refused:
                use()
            assert refused.value.permanent
    assert drained(queue) == [1]


def test_unsupported_server_version_is_rejected(mysql: MySQLServer, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("politics.jobs.databases.mysql.MIN_VERSIONS", {"MariaDB": (99, 1), "MySQL": (99, 1)})
    mysql.sql("CREATE DATABASE old")
    with Queue(mysql.url_of("old")) as queue, pytest.raises(StoreUnusable, match=r"need 99\.1 or later"):
        queue.claim()


def test_put_fails_on_a_replica_and_works_after_promotion(mysql: MySQLServer, queue: Queue) -> None:
    queue.put(1)
    mysql.sql("CREATE USER app@127.0.0.1")
    mysql.sql("GRANT ALL ON politics.* TO app@127.0.0.1")
    with Queue(mysql.url_of("politics", "app"), queue.name) as user:
        mysql.sql("SET GLOBAL read_only = 1")
        try:
            with pytest.raises(StoreUnavailable, match="replica"):
                user.put(2)
        finally:
            mysql.sql("SET GLOBAL read_only = 0")
        user.put(3)
    assert drained(queue) == [1, 3]


def test_privileged_user_follows_a_switchover(mysql, queue):
    """`read_only` does not stop root, so the queue has to check it."""
    queue.put("before")
    with MySQLServer() as promoted:
        with Queue(promoted.url, queue.name) as replicated:
            replicated.put("before")
        with Queue(mysql.url.replace("/politics", f",127.0.0.1:{promoted.port}/politics"), queue.name) as both:
            both.size()
            mysql.sql("SET GLOBAL read_only = 1")
            try:
                both.put("after")
                with pytest.raises(StoreUnavailable, match="replica"):
                    queue.put("rejected")
                assert queue.size() == 1
            finally:
                mysql.sql("SET GLOBAL read_only = 0")
            assert drained(both) == ["before", "after"]


def test_put_is_not_confirmed_if_the_server_is_demoted_meanwhile(mysql, queue, monkeypatch):
    queue.put("before")
    server = queue._database._connections
    execute = server.execute

    def demote_and_execute(*args):
        mysql.sql("SET GLOBAL read_only = 1")
        return execute(*args)

    monkeypatch.setattr(server, "execute", demote_and_execute)
    try:
        with pytest.raises(StoreUnavailable, match="demoted"):
            queue.put("in doubt")
    finally:
        mysql.sql("SET GLOBAL read_only = 0")
