"""The server ends a transaction in which this process stalls, and the process carries on."""

import contextlib
import ctypes
import uuid
from types import SimpleNamespace

import pytest
from pymysql.constants import CLIENT, ER
from sqlalchemy import Engine, event, text

from election import StoreUnavailable
from election.stores.connections.idle_connection import IDLE_TRANSACTION_SECONDS, is_readable
from politics.jobs import Jobs, KeyTaken, Queue, bulk_insert
from politics.jobs.admin import JobAdmin
from politics.jobs.databases import mysql as mysql_adapter
from politics.jobs.databases import postgresql as postgresql_adapter
from politics.jobs.databases.server_pool import DatabaseServer
from politics.jobs.tables import JobState
from tests.integration.politics.jobs.conftest import ON_MYSQL, ON_POSTGRESQL, THROUGH_PGBOUNCER
from tests.support.queues import drained, row, taken, term, users_engine
from tests.support.servers.proxy import Proxy
from tests.support.waiting import until

SHORT_TIMEOUT_SECONDS = 3


@pytest.fixture(params=[ON_POSTGRESQL, THROUGH_PGBOUNCER, ON_MYSQL])
def server(request):
    return request.getfixturevalue(request.param)


@pytest.fixture
def url(server):
    return server.url


@pytest.fixture
def queue(make, monkeypatch):
    """A queue whose transactions time out early."""
    for adapter in (mysql_adapter, postgresql_adapter):
        monkeypatch.setattr(adapter, "IDLE_TRANSACTION_SECONDS", SHORT_TIMEOUT_SECONDS)
    old, new = (f"idle_transaction_timeout = {each}" for each in (IDLE_TRANSACTION_SECONDS, SHORT_TIMEOUT_SECONDS))
    settings = [setting.replace(old, new) for setting in mysql_adapter.SESSION_SETTINGS]
    monkeypatch.setattr(mysql_adapter, "SESSION_SETTINGS", settings)
    return make(lease=600, backoff=0)


def stall(queue, connection):
    """Send nothing until the server gives up on this connection."""
    socket = queue._database._connections._socket_of(connection.connection.driver_connection)
    until(lambda: is_readable(socket), "the server to end the transaction", seconds=30)


@contextlib.contextmanager
def stalling(queue, after, times=1):
    """Stall after this many statements that start with `after`."""
    stalls = []

    def on_statement(connection, statement, *_):
        if str(statement).startswith(after) and len(stalls) < times:
            stalls.append(statement)
            stall(queue, connection)

    event.listen(Engine, "after_execute", on_statement)
    try:
        yield
    finally:
        event.remove(Engine, "after_execute", on_statement)
    assert len(stalls) == times


def test_stalled_put_many_enqueues_each_job_once(queue, monkeypatch, own_log):
    monkeypatch.setattr(bulk_insert, "BATCH_SIZE", 2)
    with stalling(queue, after="INSERT INTO politics_jobs "):
        ids = queue.put_many(range(5))
    assert [(job.id, job.data) for job in queue.flush()] == list(zip(ids, range(5), strict=True))
    assert not own_log.records


@pytest.mark.nightly
def test_second_stall_is_an_error(queue):
    with stalling(queue, after="INSERT INTO politics_jobs ", times=2), pytest.raises(StoreUnavailable) as caught:
        queue.put_many(range(5))
    assert not caught.value.permanent
    assert queue.size() == 0


@pytest.mark.nightly
def test_stall_just_before_the_commit(queue, monkeypatch):
    queue.size()
    server = queue._database._connections
    committing = server.committing

    @contextlib.contextmanager
    def stall_once(connection):
        monkeypatch.setattr(server, "committing", committing)
        with committing(connection):
            stall(queue, connection)
            yield

    monkeypatch.setattr(server, "committing", stall_once)
    queue.put_many([1, 2])
    assert drained(queue) == [1, 2]


@pytest.mark.parametrize("server", [ON_MYSQL], indirect=True)
def test_stall_just_after_the_commit(queue, monkeypatch, own_log):
    """Only MySQL's timeout outlasts the transaction. MariaDB has that timeout too, so it can stand in."""
    queue.size()
    monkeypatch.setattr(mysql_adapter, "_is_mariadb", lambda _connection: False)
    commit = DatabaseServer.commit

    def commit_and_stall(server, connection):
        commit(server, connection)
        stall(queue, connection)

    with monkeypatch.context() as patch:
        patch.setattr(DatabaseServer, "commit", commit_and_stall)
        queue.put_many([1, 2])
        assert queue._database.run(text("SELECT 1")) == [(1,)]
    queue.put(3)
    assert drained(queue) == [1, 2, 3]
    assert not own_log.records


@pytest.mark.parametrize("server", [ON_MYSQL], indirect=True)
def test_timeout_needs_no_multi_statement_queries(queue, monkeypatch):
    """Some proxies reject them."""
    open_connection = mysql_adapter.open_connection

    def open_without_them(*args, client_flag, **options):
        return open_connection(*args, client_flag=client_flag & ~CLIENT.MULTI_STATEMENTS, **options)

    monkeypatch.setattr(mysql_adapter, "open_connection", open_without_them)
    queue.put_many([1, 2])
    assert drained(queue) == [1, 2]


@pytest.mark.nightly
@pytest.mark.parametrize("server", [ON_MYSQL], indirect=True)  # on PostgreSQL, each of these is a single statement
def test_stalls_while_claiming_failing_and_canceling(queue):
    number = queue.put("x")
    with stalling(queue, after="UPDATE politics_jobs"):
        job = taken(queue)
    with stalling(queue, after="UPDATE politics_jobs"), job:
        raise ValueError("no")
    assert row(queue, number)[:3] == (JobState.LATER, 1, 1)
    with stalling(queue, after="UPDATE politics_jobs"):
        assert JobAdmin(queue._database).cancel(number)


def test_transaction_is_not_repeated_after_its_commit_was_sent(server):
    with Proxy(server.port) as proxy:
        url = server.url.replace(str(server.port), str(proxy.port))
        readable = "&ssl-mode=DISABLED" if url.startswith("mysql") else ""
        with Queue(url + readable, uuid.uuid4().hex) as queue:
            queue.size()
            connections = queue._database._connections
            commit = connections.commit

            def lose_the_response(connection):
                connections.commit = commit
                with proxy.losing(1.0):
                    commit(connection)

            connections.commit = lose_the_response
            with pytest.raises(StoreUnavailable):
                queue.put_many([1, 2])
            assert drained(queue) == [1, 2]


@pytest.mark.nightly
def test_timeout_spares_idle_connections_and_the_users_transaction(queue, make, url):
    queue.put_many(["ours"])
    with queue._database._connected() as idle:
        pass
    with users_engine(url).begin() as connection:
        queue.put("theirs", on=connection)
        queue.put_many(["theirs too"], on=connection)
        other = make()
        with stalling(other, after="INSERT INTO politics_jobs "):  # as long as the timeout
            other.put_many(["stalled"])
        assert connection.scalar(text("SELECT 1")) == 1
    assert not queue._database._connections.is_closed(idle)
    assert drained(queue) == ["ours", "theirs", "theirs too", "stalled"]


def test_call_of_a_tick_whose_key_is_taken_does_not_count_as_enqueued(url):
    name = uuid.uuid4().hex
    with contextlib.closing(Jobs(url)) as jobs:
        bill = jobs.task(name="bill", queue=name)(lambda customer: None)
        first = bill.later(1, key="bill")
        with pytest.raises(KeyTaken):
            bill.later(2, key="bill", once=term(1, name))
        first.cancel()
        assert bill.later(2, key="bill", once=term(1, name)).id != first.id


def test_large_jobs_are_sent_in_small_batches(queue, monkeypatch):
    """The server counts the time that a statement takes to arrive as idle."""
    monkeypatch.setattr(bulk_insert, "MAX_BATCH_CHARS", 100)
    queue.size()
    sizes = []

    @event.listens_for(queue._database._connections._engine, "before_execute")
    def count_rows(_connection, _statement, rows, *_):
        if rows:
            sizes.append(len(rows))

    data = [letter * 60 for letter in "abcdef"]
    queue.put_many(data)
    assert sizes == [2, 2, 2]
    assert drained(queue) == data


@pytest.mark.parametrize("server", [ON_POSTGRESQL], indirect=True)
@pytest.mark.parametrize(
    ("rows_per_second", "tiny_batches", "expected"),
    [(1, 0, [2] * 15), (3, 0, [2] + [4] * 7), (100, 0, [2, 4, 8, 8, 8]), (100, 3, [10, 10, 10, 2, 4, 8, 8, 8])],
)
def test_batches_grow_while_the_link_is_fast(make, monkeypatch, rows_per_second, tiny_batches, expected):
    sizes = []
    monkeypatch.setattr(bulk_insert, "FIRST_BATCH_CHARS", 200)
    monkeypatch.setattr(bulk_insert, "MAX_BATCH_CHARS", 800)
    monkeypatch.setattr(bulk_insert, "BATCH_SIZE", 10)
    monkeypatch.setattr(bulk_insert, "time", SimpleNamespace(monotonic=lambda: sum(sizes) / rows_per_second))
    queue = make()
    queue.size()

    @event.listens_for(queue._database._connections._engine, "before_execute")
    def count_rows(_connection, _statement, rows, *_):
        if rows:
            sizes.append(len(rows))

    data = [0] * 10 * tiny_batches + ["x" * 100] * 30
    assert len(queue.put_many(data)) == queue.size() == len(data)
    assert sizes == expected


@pytest.mark.parametrize("lost_count", [0, 1, 3])
def test_renewal_works_although_every_transaction_would_stall(make, monkeypatch, lost_count):
    """That is what a job does whose C calls each hold the GIL for longer than the timeout."""
    queue = make(lease=600)
    queue.put_many(range(3))
    running = [taken(queue) for _ in range(3)]
    lost = {(job.id, job.attempt - 1) for job in running[:lost_count]}
    held = {(job.id, job.attempt) for job in running[lost_count:]}
    expiries = text("SELECT id, until FROM politics_jobs WHERE queue = :name").bindparams(name=queue.name)
    before = dict(queue._database.run(expiries))
    with monkeypatch.context() as patch:
        patch.setattr(queue._database._connections, "begin", lambda _: pytest.fail("began a transaction"))
        assert queue._job_table().renew(held | lost) == (held, lost)
    extended = {job for job, expiry in queue._database.run(expiries) if expiry > before[job]}
    assert extended == {job for job, _ in held}


def fail_renewal_statement(patch, queue, code):
    """Have MySQL answer the one-statement renewal with this error number."""
    execute = queue._database._connections.execute

    def execute_or_fail(driver, sql, values):
        if "STRAIGHT_JOIN" in sql:
            sql = f"SIGNAL SQLSTATE 'HY000' SET MYSQL_ERRNO = {code}"
        return execute(driver, sql, values)

    patch.setattr(queue._database._connections, "execute", execute_or_fail)


@pytest.mark.parametrize("code", [ER.PARSE_ERROR, ER.UNKNOWN_ERROR, ER.NOT_SUPPORTED_YET])
@pytest.mark.parametrize("server", [ON_MYSQL], indirect=True)
def test_only_the_rejected_renewal_uses_a_transaction(make, monkeypatch, code):
    queue = make(lease=600)
    queue.put_many(range(2))
    ours = taken(queue)
    theirs = taken(queue)
    held = {(ours.id, ours.attempt)}
    lost = {(theirs.id, theirs.attempt - 1)}
    expiries = text("SELECT id, until FROM politics_jobs WHERE queue = :name").bindparams(name=queue.name)
    before = dict(queue._database.run(expiries))
    with monkeypatch.context() as patch:
        fail_renewal_statement(patch, queue, code)
        assert queue._job_table().renew(held | lost) == (held, lost)
    assert {job for job, expiry in queue._database.run(expiries) if expiry > before[job]} == {ours.id}
    with monkeypatch.context() as patch:
        patch.setattr(queue._database._connections, "begin", lambda _: pytest.fail("began a transaction"))
        assert queue._job_table().renew(held) == (held, set())


@pytest.mark.parametrize("server", [ON_MYSQL], indirect=True)
def test_other_errors_fail_the_renewal(make, monkeypatch):
    queue = make()
    fail_renewal_statement(monkeypatch, queue, ER.LOCK_WAIT_TIMEOUT)
    with pytest.raises(StoreUnavailable, match="locked"):
        queue._job_table().renew({(1, 1)})


@pytest.mark.parametrize("server", [ON_MYSQL], indirect=True)
def test_wait_timeout_is_restored_by_its_number(make, monkeypatch):
    """Vitess rejects DEFAULT. MariaDB has this timeout too, so it can stand in for MySQL."""
    make().size()
    monkeypatch.setattr(mysql_adapter, "_is_mariadb", lambda _connection: False)
    settings = [*mysql_adapter.SESSION_SETTINGS, "SET SESSION wait_timeout = 1234"]
    monkeypatch.setattr(mysql_adapter, "SESSION_SETTINGS", settings)
    queue = make()
    queue.put_many([1, 2])
    with queue._database._connected() as connection:
        assert connection.scalar(text("SELECT @@wait_timeout")) == 1234


@pytest.mark.parametrize("server", [ON_MYSQL], indirect=True)
def test_probe_does_not_count_a_long_c_call(make, monkeypatch):
    """A process with such calls could not replace the connection, because the server limits the time of a login."""
    database = make()._database
    is_read_only = mysql_adapter._is_read_only

    def query_after_c_call(driver):
        ctypes.PyDLL(None).sleep(SHORT_TIMEOUT_SECONDS)  # PyDLL keeps the GIL
        return is_read_only(driver)

    with database._connected() as connection, monkeypatch.context() as patch:
        patch.setattr(mysql_adapter, "_is_read_only", query_after_c_call)
        database._connections._probe(connection.connection.driver_connection, SHORT_TIMEOUT_SECONDS - 0.5)
        assert connection.scalar(text("SELECT 1")) == 1


@pytest.mark.parametrize("server", [ON_MYSQL], indirect=True)
def test_probe_has_its_own_timeout(make, monkeypatch):
    """It relies on a private attribute of PyMySQL. Without that, this query would succeed."""
    database = make()._database
    monkeypatch.setattr(mysql_adapter, "READ_ONLY_FLAGS", "SLEEP(10)")
    server = database._connections
    with pytest.raises(server.errors, match="timed out"), server.use() as connection:
        server._probe(connection.connection.driver_connection, 0.1)
