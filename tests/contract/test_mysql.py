"""MySQL and MariaDB behaviour: replicas, dumps, deadlocks, settings and authentication. See also `test_sql.py`."""

import contextlib
import re
import shutil
import signal
import subprocess
import tempfile
import threading
import time
import uuid
from collections.abc import Callable, Iterator
from pathlib import Path
from urllib.parse import quote

import pymysql
import pytest

from election import FenceGuard, Register, StaleFence, StoreUnavailable
from election.register import Cell, Swap
from election.stores.connections.idle_connection import IDLE_CHECK_SECONDS, MAX_IDLE_SECONDS
from election.stores.mysql import register as adapter
from election.stores.mysql.session import MySQLSession
from election.stores.prefix import adapter_of
from politics.jobs import Queue
from tests.support.certificates import make_certificates
from tests.support.commands import politics
from tests.support.processes import ROOT, free_port
from tests.support.queues import queue_error
from tests.support.registers import TIMES, increment, read_error, total, wait_for_cell
from tests.support.servers.mysql import MYSQLD, MySQLServer
from tests.support.waiting import DEADLINE, until

pytestmark = pytest.mark.xdist_group("mysql")

Opened = Callable[[str], Register]


@pytest.fixture
def mysql(server_of: Callable[[str], MySQLServer]) -> MySQLServer:
    """The server shared with the other contract tests. Tests must leave it running."""
    return server_of("mysql")


@pytest.fixture
def database(mysql: MySQLServer) -> Iterator[str]:
    """A new, empty database."""
    ddl = f"db_{uuid.uuid4().hex[:8]}"
    mysql.sql(f"CREATE DATABASE {ddl}")
    yield ddl
    mysql.sql(f"DROP DATABASE {ddl}")


def test_restored_data_directory_starts_a_new_generation(opened: Opened, name: str, tmp_path: Path) -> None:
    """This is what makes it safe to run with a setting that lets a crash undo the last second of commits."""
    with MySQLServer("innodb-flush-log-at-trx-commit=0") as server:
        register = opened(server.url)
        old = register.swap(name, b"backup", None)
        server.stop(signal.SIGTERM)
        copy = tmp_path / "copy"
        subprocess.run(["cp", "-a", server.folder, copy], check=True)
        server.start()
        newer = register.swap(name, b"newer", wait_for_cell(register, name).version)
        assert newer is not None
        server.stop()
        shutil.rmtree(server.folder)
        subprocess.run(["cp", "-a", copy, server.folder], check=True)
        server.start()
        back = wait_for_cell(register, name)
        assert back == Cell(b"backup", (register.generation(back.version), old[1]))
        assert len({register.generation(each) for each in (old, newer, back.version)}) == 3
        assert register.swap(name, b"late", old) is None


@pytest.mark.parametrize("how", ["reloaded", "emptied"])
def test_replaced_table_starts_a_new_generation(mysql: MySQLServer, opened: Opened, database, name, how) -> None:
    register = opened(mysql.url_of(database))
    old = register.swap(name, b"backup", None)
    rows = mysql.sql("SELECT name, data, version FROM politics_cells", database=database)
    if how == "reloaded":  # as mariadb-dump and mysqldump write it
        where = adapter._WHERE_OUR_TABLE.replace("DATABASE()", "%s")
        age = f"SELECT UNIX_TIMESTAMP() - UNIX_TIMESTAMP(create_time) FROM information_schema.tables {where}"
        until(lambda: mysql.sql(age, database)[0][0] > 0)  # a table's age is counted in seconds
        mysql.sql("DROP TABLE politics_cells", database=database)
        mysql.sql(adapter.CREATE_TABLE, database=database)
    else:
        mysql.sql("TRUNCATE politics_cells", database=database)
        rows = [row for row in rows if row[0]]
    for row in rows:
        mysql.sql("INSERT INTO politics_cells VALUES (%s, %s, %s)", *row, database=database)
    cell = register.read(name)
    assert cell == Cell(b"backup", (register.generation(cell.version), old[1]))  # type: ignore[union-attr]
    assert register.generation(cell.version) != register.generation(old)  # type: ignore[union-attr]
    assert register.swap(name, b"late", old) is None
    assert register.swap(name, b"next", wait_for_cell(register, name).version) is not None


def test_replica_is_skipped_and_every_promotion_starts_a_new_generation(opened: Opened, name: str) -> None:
    settings = ("log-bin=log", "binlog-format=row")
    with MySQLServer("server-id=1", *settings) as one, MySQLServer("server-id=2", *settings) as two:

        def follow(replica: MySQLServer, primary: MySQLServer) -> None:
            *_, (file, position, *_) = primary.sql("SHOW BINARY LOGS")
            replica.sql("SET GLOBAL read_only = 1")
            kind, word = ("REPLICATION SOURCE", "source") if MYSQLD else ("MASTER", "master")
            replica.sql(
                f"CHANGE {kind} TO {word}_host = '127.0.0.1', "
                f"{word}_port = %s, {word}_user = 'root', {word}_log_file = %s, {word}_log_pos = %s",
                primary.port, file, position,
            )  # fmt: skip
            replica.sql("START REPLICA")

        def promote(replica: MySQLServer) -> None:
            replica.sql("STOP REPLICA")
            replica.sql("SET GLOBAL read_only = 0")

        def versions(server: MySQLServer) -> list[object]:
            with contextlib.suppress(pymysql.err.ProgrammingError):  # there is no table yet
                return server.sql("SELECT name, version FROM politics_cells ORDER BY name")
            return []

        follow(two, one)
        both = opened(f"mysql://root@127.0.0.1:{two.port},127.0.0.1:{one.port}/politics?timeout=10")
        first = both.swap(name, b"open", None)
        until(lambda: versions(two) == versions(one))
        alone = opened(two.url)
        error = read_error(alone)
        assert "read-only" in str(error)
        assert not error.permanent

        promote(two)
        follow(one, two)
        cell = alone.read(name)
        assert cell is not None
        assert cell.version[1] == first[1]
        assert alone.swap(name, b"late", first) is None
        until(lambda: versions(one) == versions(two))
        one.sql("STOP REPLICA")
        assert alone.swap(name, b"lost", cell.version) is not None

        promote(one)
        two.sql("SET GLOBAL read_only = 1")
        again = wait_for_cell(both, name)
        assert again.version[1] == first[1]
        assert len({both.generation(each) for each in (first, cell.version, again.version)}) == 3
        assert both.swap(name, b"late", first) is None
        assert both.swap(name, b"next", wait_for_cell(both, name).version) is not None


def test_reader_that_is_marked_as_on_aurora_is_skipped(mysql: MySQLServer, opened: Opened, name: str) -> None:
    class Reader(MySQLServer):
        def answers(self) -> bool:
            with contextlib.suppress(pymysql.err.OperationalError):
                return bool(self.sql("SELECT 1"))
            return False

    with MySQLServer() as former_writer:
        opened(former_writer.url).read(name)
        former_writer.stop(signal.SIGTERM)
        with Reader("innodb-read-only", folder=former_writer.folder) as reader:
            both = mysql.url.replace(mysql.address, f"{reader.address},{mysql.address}")
            version = opened(both).swap(name, b"written", None)
            assert opened(mysql.url).read(name) == Cell(b"written", version)
            with Queue(both, name) as queue:
                queue.put(1)
            assert mysql.sql("SELECT COUNT(*) FROM politics_jobs WHERE queue = %s", name) == [(1,)]

            error = read_error(opened(reader.url))
            assert "replica" in str(error)
            assert not error.permanent


@pytest.mark.parametrize("lock", ["SELECT * FROM politics_cells FOR UPDATE", "LOCK TABLES politics_cells WRITE"])
def test_lock_wait_times_out_on_the_server_too(mysql: MySQLServer, opened: Opened, database, name, lock) -> None:
    register = opened(mysql.url_of(database).replace("timeout=10", "timeout=3"))
    version = register.swap(name, b"", None)
    with mysql.connection(database, autocommit=False) as other, other.cursor() as cursor:
        cursor.execute(lock)
        with pytest.raises(StoreUnavailable, match="locked politics_cells") as caught:
            register.swap(name, b"late", version)
        assert not caught.value.permanent
        waiting = "SELECT COUNT(*) FROM information_schema.processlist WHERE db = %s AND command <> 'Sleep'"
        until(lambda: mysql.sql(waiting, database) == [(0,)])
    assert wait_for_cell(register, name) == Cell(b"", version)


@pytest.mark.nightly
@pytest.mark.real_time(reason="it waits for the idle timer of the server")
def test_host_that_vanishes_during_a_failing_batch_leaves_no_lock(mysql, opened, database, name, monkeypatch) -> None:
    """The error skips the COMMIT at the end of the message, and the host never closes its session."""
    url = mysql.url_of(database)
    successor = opened(url)
    names = [f"{name} 1", f"{name} 2"]
    old = successor.swap_many([Swap(each, b"", None) for each in names])
    vanishing = adapter_of(opened(url.replace("timeout=10", "timeout=3")))
    vanishing.read(name)
    abandoned = list[MySQLSession]()
    with mysql.connection(database, autocommit=False) as other, monkeypatch.context() as patch:
        other.cursor().execute("SELECT 1 FROM politics_cells WHERE name = %s FOR UPDATE", [names[1]])
        patch.setattr(MySQLSession, "close", lambda session: abandoned.append(session))
        with pytest.raises(StoreUnavailable, match="locked"):
            vanishing.swap_batch([Swap(each, b"late", version) for each, version in zip(names, old, strict=True)], [])

    def is_unlocked() -> list[object]:
        return mysql.sql(
            "SELECT 1 FROM politics_cells WHERE name = %s FOR UPDATE SKIP LOCKED", names[0], database=database
        )

    assert not is_unlocked()
    until(is_unlocked, seconds=MAX_IDLE_SECONDS + DEADLINE / 2)  # MySQL takes longer than MariaDB
    assert successor.swap(names[0], b"next", old[0]) is not None
    abandoned[0].close()


def test_deadlocked_swaps_are_reported_as_rejected(mysql: MySQLServer, opened: Opened, database, name) -> None:
    register = opened(mysql.url_of(database))
    names = [f"{name} 1", f"{name} 2"]
    old = register.swap_many([Swap(each, b"", None) for each in names])
    answers = list[object]()
    swaps = [Swap(each, b"late", version) for each, version in zip(names, old, strict=True)]
    thread = threading.Thread(target=lambda: answers.extend(register.swap_many(swaps)))
    with mysql.connection(database, autocommit=False) as other, other.cursor() as cursor:
        for number in range(50):  # the server rolls back the smaller transaction
            cursor.execute("INSERT INTO politics_cells VALUES (%s, '', '')", [f"{name} other {number}"])
        cursor.execute("UPDATE politics_cells SET data = 'other' WHERE name = %s", [names[1]])
        thread.start()
        until(lambda: mysql.sql("SELECT 1 FROM information_schema.innodb_trx WHERE trx_state = 'LOCK WAIT'"))
        cursor.execute("UPDATE politics_cells SET data = 'other' WHERE name = %s", [names[0]])
        thread.join()
        other.rollback()
    assert answers == [None, None]
    assert register.versions(names) == old


@pytest.mark.parametrize("level", ["READ UNCOMMITTED", "SERIALIZABLE"])
def test_default_isolation_level_has_no_effect(mysql: MySQLServer, opened: Opened, database, name, level) -> None:
    mysql.sql(f"SET GLOBAL TRANSACTION ISOLATION LEVEL {level}")
    try:
        check_use(mysql, opened, database, name)
    finally:
        mysql.sql("SET GLOBAL TRANSACTION ISOLATION LEVEL REPEATABLE READ")


@pytest.mark.parametrize(
    ("variable", "value"),
    [("sql_mode", "ANSI,NO_BACKSLASH_ESCAPES"), ("sql_mode", ""), ("autocommit", 0), ("completion_type", 2),
     ("time_zone", "+05:00")],
)  # fmt: skip
def test_global_settings_have_no_effect(mysql: MySQLServer, opened: Opened, database, name, variable, value) -> None:
    ((before,),) = mysql.sql(f"SELECT @@global.{variable}")
    mysql.sql(f"SET GLOBAL {variable} = %s", value)
    try:
        check_use(mysql, opened, database, name)
    finally:
        mysql.sql(f"SET GLOBAL {variable} = %s", before)


def check_use(mysql: MySQLServer, opened: Opened, database: str, name: str) -> None:
    """Assert that no update is lost, any bytes round-trip, and reads see only committed data without blocking."""
    registers = [opened(mysql.url_of(database)) for _ in range(2)]
    threads = [threading.Thread(target=increment, args=(each, name, TIMES)) for each in registers]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    assert total(registers[0].read(name)) == 2 * TIMES
    version = registers[0].swap(name + "bytes", bytes(range(256)), None)
    with mysql.connection(database, autocommit=False) as other, other.cursor() as cursor:
        cursor.execute("UPDATE politics_cells SET data = 'uncommitted' WHERE name <> ''")
        assert registers[1].read(name + "bytes") == Cell(bytes(range(256)), version)


def test_generation_does_not_depend_on_the_time_zone(mysql: MySQLServer, opened: Opened, name: str) -> None:
    one, two = opened(mysql.url), opened(mysql.url)
    version = one.swap(name, b"", None)
    mysql.sql("SET GLOBAL time_zone = '+05:00'")
    assert two.version(name) == version
    mysql.sql("SET GLOBAL time_zone = 'SYSTEM'")


def test_statement_binlog_is_rejected(opened: Opened) -> None:
    with MySQLServer("log-bin=log", "binlog-format=statement") as server:
        error = read_error(opened(server.url))
        assert error.permanent
        assert "binlog_format to ROW" in str(error)


def test_killed_idle_connection_fails_no_call(mysql: MySQLServer, opened: Opened, name: str) -> None:
    register = opened(mysql.url)
    version = register.swap(name, b"", None)
    used = time.monotonic()
    ours = "SELECT id FROM information_schema.processlist WHERE db = 'politics' AND id <> CONNECTION_ID()"
    for (number,) in mysql.sql(ours):
        mysql.sql(f"KILL {number}")
    until(lambda: not mysql.sql(ours))
    until(lambda: time.monotonic() > used + 2 * IDLE_CHECK_SECONDS)
    assert register.swap(name, b"", version) is not None


def test_connection_limit_is_a_transient_error(mysql: MySQLServer, opened: Opened) -> None:
    user = f"user_{uuid.uuid4().hex[:8]}"
    mysql.sql(f"CREATE USER {user} WITH MAX_USER_CONNECTIONS 1")
    mysql.sql(f"GRANT ALL ON politics.* TO {user}")
    first, second = opened(mysql.url_of("politics", user)), opened(mysql.url_of("politics", user))
    first.read("x")
    error = read_error(second)
    assert not error.permanent
    assert "max_user_connections" in str(error)
    first.close()
    until(lambda: not mysql.sql("SELECT 1 FROM information_schema.processlist WHERE user = %s", user))
    assert second.read("x") is None


@pytest.mark.parametrize(
    ("ddl", "keyword"),
    [
        (f"{adapter.CREATE_TABLE.replace('InnoDB', 'MyISAM')}", "MyISAM"),
        ("CREATE VIEW politics_cells AS SELECT 1", "incompatible"),
        ("CREATE TABLE politics_cells (name VARBINARY(255) PRIMARY KEY, data BLOB)", "incompatible"),
        (adapter.CREATE_TABLE.replace("BLOB", "TINYBLOB"), "incompatible"),
        (adapter.CREATE_TABLE.replace("PRIMARY KEY", "NOT NULL"), "incompatible"),
    ],
)
def test_incompatible_table_is_rejected(mysql: MySQLServer, opened: Opened, database, ddl: str, keyword: str) -> None:
    mysql.sql(ddl, database=database)
    error = read_error(opened(mysql.url_of(database)))
    assert keyword in str(error)
    assert error.permanent


def test_documented_grants_suffice_and_missing_ones_are_named(mysql: MySQLServer, opened, database, name) -> None:
    user = f"user_{uuid.uuid4().hex[:8]}"
    mysql.sql(f"CREATE USER {user}")
    register = opened(mysql.url_of(database, user))
    assert "Access denied" in str(read_error(register))
    mysql.sql(f"GRANT SELECT ON {database}.* TO {user}")
    error = read_error(register)
    assert error.permanent
    assert "SELECT, INSERT, UPDATE and DELETE on politics_cells, and CREATE" in str(error)
    owner = opened(mysql.url_of(database))
    version = owner.swap(name, b"", None)
    mysql.sql(f"REVOKE ALL, GRANT OPTION FROM {user}")
    documented = re.search(r"GRANT ([A-Z, ]+) ON app\.politics_cells", (ROOT / "docs/store-mysql.md").read_text())[1]
    mysql.sql(f"GRANT {documented} ON {database}.politics_cells TO {user}")
    assert register.remove([(name, register.swap(name, b"mine", version))]) == 1
    assert register.swap(name + "new", b"", None) is not None
    assert register.identity() == owner.identity()
    assert list(register.names()) == [name + "new"]  # type: ignore[arg-type]


def test_any_password_works_and_a_wrong_one_fails_permanently(mysql: MySQLServer, opened: Opened, database) -> None:
    user, password = f"user_{uuid.uuid4().hex[:8]}", "p@ss:w/rd#?%☃"
    mysql.sql(f"CREATE USER {user} IDENTIFIED BY %s", password)
    mysql.sql(f"GRANT ALL ON {database}.* TO {user}")
    url = mysql.url_of(database, user)
    assert opened(url.replace(user, f"{user}:{quote(password, safe='')}")).read("x") is None
    for wrong in (url, url.replace(user, f"{user}:hunter2"), mysql.url_of("nowhere").replace("root", "root:")):
        register = opened(wrong)
        error = read_error(register)
        assert error.permanent
        assert "hunter2" not in f"{error}{error.__cause__}{register!r}"


def test_unix_socket_and_ssl_modes(opened: Opened) -> None:
    with tempfile.TemporaryDirectory() as ddl:  # the server's user cannot read pytest's tmp_path
        make_certificates(Path(ddl))
        files = (f"ssl-cert={ddl}/server.pem", f"ssl-key={ddl}/server.key", f"ssl-ca={ddl}/ca.pem")
        with MySQLServer(*files) as server:
            server.sql("CREATE USER strict REQUIRE SSL")
            server.sql("GRANT ALL ON politics.* TO strict")
            version = opened(f"mariadb://root@/politics?socket={server.socket}&timeout=10").swap("x", b"", None)
            secure = f"{server.url_of('politics', 'strict')}&ca={ddl}/ca.pem"
            assert opened(secure).version("x") == version
            elsewhere = secure.replace("127.0.0.1", "localhost")
            assert "ssl-mode=VERIFY_CA" in str(read_error(opened(elsewhere)))
            assert opened(f"{elsewhere}&ssl-mode=VERIFY_CA").version("x") == version
            pasted = f"{server.url_of('politics', 'strict')}&ssl_mode=required&charset=utf8mb4"
            assert opened(pasted).version("x") == version
            for untrusted in ("ssl=true", "ssl-mode=VERIFY_CA"):
                error = read_error(opened(f"{server.url}&{untrusted}"))
                assert error.permanent
                assert "certificate verify failed" in str(error)


def test_server_without_tls_is_rejected_if_tls_is_required(opened: Opened) -> None:
    with MySQLServer("tls-version=" if MYSQLD else "skip-ssl") as server:
        error = read_error(opened(f"{server.url}&ssl=true"))
        plain = f"127.0.0.1:{server.port}"
        down = f"127.0.0.1:{free_port()}"
        for hosts in (plain, f"{plain},localhost:{server.port}"):
            assert "TLS" in queue_error(f"mysql://root@{hosts}/politics?ssl=true")
        for hosts in (f"{plain},{down}", f"{down},{plain}"):  # the server that is down may have TLS
            with Queue(f"mysql://root@{hosts}/politics?ssl=true") as queue, pytest.raises(StoreUnavailable) as caught:
                queue.put(1)
            assert not caught.value.permanent
    assert error.permanent
    assert "SSL is required" in str(error)


def test_status_and_doctor_redact_the_password(mysql: MySQLServer, opened: Opened, name: str) -> None:
    user = f"user_{uuid.uuid4().hex[:8]}"
    mysql.sql(f"CREATE USER {user} IDENTIFIED BY 'hunter2'")
    mysql.sql(f"GRANT ALL ON politics.* TO {user}")
    url = mysql.url_of("politics", f"{user}:hunter2")
    opened(url).swap(name, b"", None)
    seen = politics("status", name, "--store", url)
    assert f"{user}:***@127.0.0.1" in seen.out
    healthy = politics("doctor", "--store", url)
    for text in ("a read", "no-op write", "store mysql:", "generation"):
        assert text in healthy.said
    failing = politics("doctor", "--store", url.replace("/politics?", "/nowhere?"))
    assert failing.status == 1
    assert "nowhere" in failing.said
    assert "hunter2" not in seen.said + healthy.said + failing.said


def test_fence_guard_rejects_stale_tokens_despite_snapshots_and_defaults(mysql: MySQLServer, database: str) -> None:
    """The default engine and character set must not matter, and names are case-sensitive."""
    mysql.sql(f"ALTER DATABASE {database} CHARACTER SET latin1")
    guard, capital = FenceGuard("zürich ☃"), FenceGuard("Zürich ☃")
    with (
        mysql.connection(database, autocommit=False, init_command="SET default_storage_engine = MyISAM") as one,
        mysql.connection(database, autocommit=False) as two,
    ):
        guard.prepare(one)
        capital.prepare(one)
        guard.check(one, 7)
        one.rollback()
        guard.check(one, 5)
        one.commit()
        with two.cursor() as cursor:
            cursor.execute("SELECT * FROM politics_fences")  # takes a snapshot
        guard.check(one, 8)
        one.commit()
        # MariaDB 11.6 and later reject writes to rows that changed since the snapshot.
        with pytest.raises((StaleFence, pymysql.err.OperationalError), match=r"\b8\b|changed since last read"):
            guard.check(two, 7)
        two.rollback()
        with pytest.raises(StaleFence, match=r"\b7\b.*\b8\b"):
            guard.check(two, 7)
        two.rollback()
        capital.check(two, 1)
        two.commit()


def test_fence_guard_reads_rows_that_are_dictionaries(mysql: MySQLServer, database: str) -> None:
    guard = FenceGuard("ledger")
    with mysql.connection(database, autocommit=False, cursorclass=pymysql.cursors.DictCursor) as connection:
        guard.prepare(connection)
        guard.check(connection, 8)
        connection.commit()
        guard.prepare(connection)
        with pytest.raises(StaleFence, match=r"\b7\b.*\b8\b"):
            guard.check(connection, 7)


def test_new_leader_waits_for_an_open_fenced_transaction(mysql: MySQLServer, database: str) -> None:
    guard = FenceGuard("ledger")
    with mysql.connection(database, autocommit=False) as one, mysql.connection(database, autocommit=False) as two:
        guard.prepare(one)
        guard.check(one, 7)
        with two.cursor() as cursor:
            cursor.execute("SET innodb_lock_wait_timeout = 1")
        with pytest.raises(pymysql.err.OperationalError, match="Lock wait timeout"):
            guard.check(two, 8)
        two.rollback()
        one.commit()
        guard.check(two, 8)
        two.commit()


def test_a_stall_leaves_no_aborted_handshakes(mysql, opened):
    """MySQL blocks a host after too many of them. Pending ones are limited, too."""

    def aborted():
        return mysql.sql("SHOW GLOBAL STATUS LIKE 'Aborted_connects'")

    def pending():
        return sum(thread.name == "handshake" for thread in threading.enumerate())

    # The timeout also limits each step of the late logins, so a busy host needs a generous one.
    register, before = opened(f"mysql://root@127.0.0.1:{mysql.port}/politics?timeout=1"), aborted()
    mysql.freeze()
    try:
        for _ in range(12):
            assert not read_error(register).permanent
        assert 0 < pending() < 12
    finally:
        mysql.thaw()
    until(lambda: not pending())
    assert aborted() == before
    assert opened(mysql.url).read("x") is None
