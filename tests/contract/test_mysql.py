"""What only MySQL and MariaDB do: settings that keep less, replicas, dumps, deadlocks, and who may log in how."""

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

from election import BadStoreURL, FenceGuard, Register, StaleFence, StoreUnavailable, open_register
from election.register import Cell, Swap
from election.stores.idle_connection import BRIEF
from election.stores.mysql import register as adapter
from tests.contract.test_register import TIMES, increment, total
from tests.support.certificates import make_certificates
from tests.support.commands import politics
from tests.support.processes import ROOT
from tests.support.servers.mysql import MYSQLD, MySQLServer
from tests.support.waiting import until

pytestmark = pytest.mark.one_process("mysql")

Opened = Callable[[str], Register]


@pytest.fixture
def mysql(server_of: Callable[[str], MySQLServer]) -> MySQLServer:
    """A MariaDB that the tests of all stores use, too. A test that restarts or freezes it leaves it running."""
    return server_of("mysql")


@pytest.fixture
def name() -> str:
    """A name that no other test uses."""
    return f"test {uuid.uuid4().hex}"


@pytest.fixture
def database(mysql: MySQLServer) -> Iterator[str]:
    """A database without our table."""
    made = f"db_{uuid.uuid4().hex[:8]}"
    mysql.sql(f"CREATE DATABASE {made}")
    yield made
    mysql.sql(f"DROP DATABASE {made}")


@pytest.fixture
def opened() -> Iterator[Opened]:
    """Open registers that are closed after the test."""
    with contextlib.ExitStack() as stack:
        yield lambda url: stack.enter_context(contextlib.closing(open_register(url)))


def refused(register: Register) -> StoreUnavailable:
    """The error of a first use."""
    with pytest.raises(StoreUnavailable) as caught:
        register.read("x")
    return caught.value


def settled(register: Register, name: str) -> Cell:
    """What is read once the server answers again."""

    def read() -> Cell | None:
        with contextlib.suppress(StoreUnavailable):
            return register.read(name)
        return None

    return until(read, "an answer")


def test_a_restart_begins_another_generation(mysql: MySQLServer, opened: Opened, name: str) -> None:
    """After a restart the cell is there, in another generation for everybody, and no earlier version opens it.

    A process remembers for as long as it has itself seen this run of the server, and no longer.
    """
    one, two = opened(mysql.url), opened(mysql.url)
    assert not one.remembers(0.2)
    known = time.monotonic()
    until(lambda: one.remembers(0.2))
    old = one.swap(name, b"kept", None)
    generations = {one.generation(old), two.generation(two.version(name))}
    assert len(generations) == 1
    for _ in range(3):  # more often than once a second
        mysql.restart()
        cell = settled(one, name)
        assert cell.data == b"kept"
        assert one.generation(cell.version) not in generations
        generations.add(one.generation(cell.version))
    assert settled(two, name) == cell
    assert two.swap(name, b"late", old) is None
    until(lambda: not one.remembers(time.monotonic() - known))
    assert one.swap(name, b"next", cell.version) is not None


def test_a_restored_folder(opened: Opened, name: str, tmp_path: Path) -> None:
    """A server that is started with an old copy of its data has another generation, though the old version is back.

    So it does no harm that with this setting a crash undoes what was confirmed in the last second.
    """
    with MySQLServer("innodb-flush-log-at-trx-commit=0") as server:
        register = opened(server.url)
        old = register.swap(name, b"backup", None)
        server.stop(signal.SIGTERM)
        copy = tmp_path / "copy"
        subprocess.run(["cp", "-a", server.folder, copy], check=True)
        server.start()
        newer = register.swap(name, b"newer", settled(register, name).version)
        assert newer is not None
        server.stop()
        shutil.rmtree(server.folder)
        subprocess.run(["cp", "-a", copy, server.folder], check=True)
        server.start()
        back = settled(register, name)
        assert back == Cell(b"backup", (register.generation(back.version), old[1]))
        assert len({register.generation(each) for each in (old, newer, back.version)}) == 3
        assert register.swap(name, b"late", old) is None


@pytest.mark.parametrize("how", ["reloaded", "emptied"])
def test_a_replaced_table(mysql: MySQLServer, opened: Opened, database: str, name: str, how: str) -> None:
    """A dump that is reloaded under a connection, with the same rows, is another generation; so is an emptied table."""
    register = opened(mysql.url_of(database))
    old = register.swap(name, b"backup", None)
    rows = mysql.sql("SELECT name, data, version FROM politics_cells", database=database)
    if how == "reloaded":  # as mariadb-dump and mysqldump write it
        made = f"SELECT UNIX_TIMESTAMP() - UNIX_TIMESTAMP(create_time) {adapter._OURS.replace('DATABASE()', '%s')}"
        made = made.replace("WHERE", "FROM information_schema.tables WHERE")
        until(lambda: mysql.sql(made, database)[0][0] > 0)  # a table's age is counted in seconds
        mysql.sql("DROP TABLE politics_cells", database=database)
        mysql.sql(adapter.TABLE, database=database)
    else:
        mysql.sql("TRUNCATE politics_cells", database=database)
        rows = [row for row in rows if row[0]]
    for row in rows:
        mysql.sql("INSERT INTO politics_cells VALUES (%s, %s, %s)", *row, database=database)
    cell = register.read(name)
    assert cell == Cell(b"backup", (register.generation(cell.version), old[1]))  # type: ignore[union-attr]
    assert register.generation(cell.version) != register.generation(old)  # type: ignore[union-attr]
    assert register.swap(name, b"late", old) is None
    assert register.swap(name, b"next", settled(register, name).version) is not None


def test_replicas(opened: Opened, name: str) -> None:
    """A replica is passed over. A promotion begins another generation, also of a server that was the primary before."""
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
        trouble = refused(alone)
        assert "read-only" in str(trouble)
        assert not trouble.permanent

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
        again = settled(both, name)
        assert again.version[1] == first[1]
        assert len({both.generation(each) for each in (first, cell.version, again.version)}) == 3
        assert both.swap(name, b"late", first) is None
        assert both.swap(name, b"next", settled(both, name).version) is not None


def test_a_silent_server(mysql: MySQLServer, opened: Opened, name: str) -> None:
    """A server that is silent is unavailable in time for reads, swaps, many swaps and new connections."""
    url = mysql.url.replace("timeout=10", "timeout=0.4")
    old, new = opened(url), opened(url)
    version = opened(mysql.url).swap(name, b"", None)
    assert settled(old, name) is not None
    mysql.freeze()
    try:
        for work in (lambda: old.swap(name, b"late", version), lambda: old.read(name), lambda: new.version(name)):
            with pytest.raises(StoreUnavailable, match="timed out"):
                work()
        answers = new.swap_many([Swap(f"{name} {number}", b"", None) for number in range(300)])
        assert {type(answer) for answer in answers} == {StoreUnavailable}
    finally:
        mysql.thaw()
    assert settled(old, name) is not None


@pytest.mark.parametrize("lock", ["SELECT * FROM politics_cells FOR UPDATE", "LOCK TABLES politics_cells WRITE"])
def test_locks_of_others(mysql: MySQLServer, opened: Opened, database: str, name: str, lock: str) -> None:
    """Whoever waits for a lock of others gives up in time, and leaves nobody behind who waits in the server."""
    register = opened(mysql.url_of(database).replace("timeout=10", "timeout=3"))
    version = register.swap(name, b"", None)
    with mysql.connection(database, autocommit=False) as other, other.cursor() as cursor:
        cursor.execute(lock)
        with pytest.raises(StoreUnavailable, match="locked politics_cells") as caught:
            register.swap(name, b"late", version)
        assert not caught.value.permanent
        waiting = "SELECT COUNT(*) FROM information_schema.processlist WHERE db = %s AND command <> 'Sleep'"
        until(lambda: mysql.sql(waiting, database) == [(0,)])
    assert settled(register, name) == Cell(b"", version)


def test_a_deadlock(mysql: MySQLServer, opened: Opened, database: str, name: str) -> None:
    """Swaps that the server undoes because of a deadlock are refused: it is certain that they will never land."""
    register = opened(mysql.url_of(database))
    names = [f"{name} 1", f"{name} 2"]
    old = register.swap_many([Swap(each, b"", None) for each in names])
    answers = list[object]()
    swaps = [Swap(each, b"late", version) for each, version in zip(names, old, strict=True)]
    thread = threading.Thread(target=lambda: answers.extend(register.swap_many(swaps)))
    with mysql.connection(database, autocommit=False) as other, other.cursor() as cursor:
        for number in range(50):  # of two transactions the server undoes the one that has done less
            cursor.execute("INSERT INTO politics_cells VALUES (%s, '', '')", [f"{name} other {number}"])
        cursor.execute("UPDATE politics_cells SET data = 'other' WHERE name = %s", [names[1]])
        thread.start()
        until(lambda: mysql.sql("SELECT 1 FROM information_schema.innodb_trx WHERE trx_state = 'LOCK WAIT'"))
        cursor.execute("UPDATE politics_cells SET data = 'other' WHERE name = %s", [names[0]])
        thread.join()
        other.rollback()
    assert answers == [None, None]
    assert register.versions(names) == old


def test_many_swaps_in_any_order(mysql: MySQLServer, opened: Opened, database: str, name: str) -> None:
    """Two clients that swap the same cells in opposite orders never wait for each other, and no swap fails."""
    names = [f"{name} {number}" for number in range(60)]

    def work(register: Register, order: list[str], failures: list[object]) -> None:
        for _ in range(15):
            versions = register.versions(order)
            answers = register.swap_many([Swap(*each) for each in zip(order, [b""] * 60, versions, strict=True)])
            failures += [answer for answer in answers if isinstance(answer, StoreUnavailable)]

    failures = list[object]()
    threads = [
        threading.Thread(target=work, args=(opened(mysql.url_of(database)), order, failures))
        for order in (names, names[::-1])
    ]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    assert failures == []


@pytest.mark.parametrize("level", ["READ UNCOMMITTED", "SERIALIZABLE"])
def test_isolation(mysql: MySQLServer, opened: Opened, database: str, name: str, level: str) -> None:
    """Whatever isolation level is the server's default, nobody reads what is not committed, or waits to read."""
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
def test_settings(mysql: MySQLServer, opened: Opened, database: str, name: str, variable: str, value: object) -> None:
    """What an administrator has set changes neither what a swap promises nor what is read."""
    ((before,),) = mysql.sql(f"SELECT @@global.{variable}")
    mysql.sql(f"SET GLOBAL {variable} = %s", value)
    try:
        check_use(mysql, opened, database, name)
    finally:
        mysql.sql(f"SET GLOBAL {variable} = %s", before)


def check_use(mysql: MySQLServer, opened: Opened, database: str, name: str) -> None:
    """Lose no update, keep any bytes, and read what is committed while others write."""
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


def test_a_setting_that_changes_meanwhile(mysql: MySQLServer, opened: Opened, name: str) -> None:
    """Clients with different time zones see the same generation."""
    one, two = opened(mysql.url), opened(mysql.url)
    version = one.swap(name, b"", None)
    mysql.sql("SET GLOBAL time_zone = '+05:00'")
    assert two.version(name) == version
    mysql.sql("SET GLOBAL time_zone = 'SYSTEM'")


def test_a_binary_log_of_statements(opened: Opened) -> None:
    """A server that cannot log what we write is refused, with what to set."""
    with MySQLServer("log-bin=log", "binlog-format=statement") as server:
        trouble = refused(opened(server.url))
        assert trouble.permanent
        assert "set binlog_format to ROW or MIXED" in str(trouble)


def test_idle_connections(mysql: MySQLServer, opened: Opened, name: str) -> None:
    """A connection that the server has closed, since it was idle or killed, costs no call."""
    register = opened(mysql.url)
    version = register.swap(name, b"", None)
    used = time.monotonic()
    ours = "SELECT id FROM information_schema.processlist WHERE db = 'politics' AND id <> CONNECTION_ID()"
    for (number,) in mysql.sql(ours):
        mysql.sql(f"KILL {number}")
    until(lambda: not mysql.sql(ours))
    until(lambda: time.monotonic() > used + 2 * BRIEF)
    assert register.swap(name, b"", version) is not None


def test_too_many_connections(mysql: MySQLServer, opened: Opened) -> None:
    """A server that has no connection left is waited for."""
    user = f"user_{uuid.uuid4().hex[:8]}"
    mysql.sql(f"CREATE USER {user} WITH MAX_USER_CONNECTIONS 1")
    mysql.sql(f"GRANT ALL ON politics.* TO {user}")
    first, second = opened(mysql.url_of("politics", user)), opened(mysql.url_of("politics", user))
    first.read("x")
    trouble = refused(second)
    assert not trouble.permanent
    assert "max_user_connections" in str(trouble)
    first.close()
    until(lambda: not mysql.sql("SELECT 1 FROM information_schema.processlist WHERE user = %s", user))
    assert second.read("x") is None


@pytest.mark.parametrize(
    ("made", "says"),
    [
        (f"{adapter.TABLE.replace('InnoDB', 'MyISAM')}", "MyISAM, which has no transactions"),
        ("CREATE VIEW politics_cells AS SELECT 1", "is not ours"),
        ("CREATE TABLE politics_cells (name VARBINARY(255) PRIMARY KEY, data BLOB)", "is not ours"),
        (adapter.TABLE.replace("BLOB", "TINYBLOB"), "is not ours"),
        (adapter.TABLE.replace("PRIMARY KEY", "NOT NULL"), "is not ours"),
    ],
)
def test_another_table_is_refused(mysql: MySQLServer, opened: Opened, database: str, made: str, says: str) -> None:
    """A table of the name that is not ours, or that keeps nothing, is refused with the reason."""
    mysql.sql(made, database=database)
    trouble = refused(opened(mysql.url_of(database)))
    assert says in str(trouble)
    assert trouble.permanent


def test_an_old_server_is_refused(mysql: MySQLServer, opened: Opened, monkeypatch: pytest.MonkeyPatch) -> None:
    """A server that is older than what we need is refused; here it is we who need more."""
    monkeypatch.setattr(adapter, "OLDEST", {"MariaDB": (99, 1), "MySQL": (99, 1)})
    trouble = refused(opened(mysql.url))
    assert trouble.permanent
    assert "use 99.1 or later" in str(trouble)


def test_rights(mysql: MySQLServer, opened: Opened, database: str, name: str) -> None:
    """A user without CREATE is told what is missing, and needs only the documented grants."""
    user = f"user_{uuid.uuid4().hex[:8]}"
    mysql.sql(f"CREATE USER {user}")
    register = opened(mysql.url_of(database, user))
    assert "Access denied" in str(refused(register))
    mysql.sql(f"GRANT SELECT ON {database}.* TO {user}")
    trouble = refused(register)
    assert trouble.permanent
    assert "SELECT, INSERT, UPDATE and DELETE on politics_cells, and CREATE" in str(trouble)
    owner = opened(mysql.url_of(database))
    version = owner.swap(name, b"", None)
    mysql.sql(f"REVOKE ALL, GRANT OPTION FROM {user}")
    documented = re.search(r"GRANT ([A-Z, ]+) ON app\.politics_cells", (ROOT / "docs/stores.md").read_text())[1]
    mysql.sql(f"GRANT {documented} ON {database}.politics_cells TO {user}")
    assert register.remove([(name, register.swap(name, b"mine", version))]) == 1
    assert register.swap(name + "new", b"", None) is not None
    assert register.identity() == owner.identity()
    assert list(register.names()) == [name + "new"]  # type: ignore[arg-type]


def test_a_password(mysql: MySQLServer, opened: Opened, database: str) -> None:
    """The right password opens the store, also one with any characters; a wrong one is an error that lasts."""
    user, password = f"user_{uuid.uuid4().hex[:8]}", "p@ss:w/rd#?%☃"
    mysql.sql(f"CREATE USER {user} IDENTIFIED BY %s", password)
    mysql.sql(f"GRANT ALL ON {database}.* TO {user}")
    url = mysql.url_of(database, user)
    assert opened(url.replace(user, f"{user}:{quote(password, safe='')}")).read("x") is None
    for wrong in (url, url.replace(user, f"{user}:hunter2"), mysql.url_of("nowhere").replace("root", "root:")):
        register = opened(wrong)
        trouble = refused(register)
        assert trouble.permanent
        assert "hunter2" not in f"{trouble}{trouble.__cause__}{register!r}"


def test_a_socket_and_tls(opened: Opened) -> None:
    """A server is reached through its socket, and with TLS, for which its certificate has to be known."""
    with tempfile.TemporaryDirectory() as made:  # which the server's user may read, unlike a folder of pytest
        make_certificates(Path(made))
        files = (f"ssl-cert={made}/server.pem", f"ssl-key={made}/server.key", f"ssl-ca={made}/ca.pem")
        with MySQLServer(*files) as server:
            server.sql("CREATE USER strict REQUIRE SSL")
            server.sql("GRANT ALL ON politics.* TO strict")
            version = opened(f"mariadb://root@/politics?socket={server.socket}&timeout=10").swap("x", b"", None)
            secure = f"{server.url_of('politics', 'strict')}&ca={made}/ca.pem"
            assert opened(secure).version("x") == version
            elsewhere = secure.replace("127.0.0.1", "localhost")
            assert "ssl-mode=VERIFY_CA" in str(refused(opened(elsewhere)))
            assert opened(f"{elsewhere}&ssl-mode=VERIFY_CA").version("x") == version
            pasted = f"{server.url_of('politics', 'strict')}&ssl_mode=required&charset=utf8mb4"
            assert opened(pasted).version("x") == version
            for untrusted in ("ssl=true", "ssl-mode=VERIFY_CA"):
                trouble = refused(opened(f"{server.url}&{untrusted}"))
                assert trouble.permanent
                assert "certificate verify failed" in str(trouble)


def test_no_tls(opened: Opened) -> None:
    """A server that has no TLS is refused if the URL asks for it."""
    with MySQLServer("tls-version=" if MYSQLD else "skip-ssl") as server:
        trouble = refused(opened(f"{server.url}&ssl=true"))
    assert trouble.permanent
    assert re.search("has no TLS|SSL is required", str(trouble))


@pytest.mark.parametrize(
    ("rest", "says"),
    [
        ("u:hunter2@h:port/d", "host:port"),
        ("u:hun:ter2/x@h/d", "%2F"),
        ("h/d/e", "no name of a database"),
        ("h/d?colour=blue", "unknown option colour"),
        ("h/d?ssl=maybe", "ssl=maybe"),
        ("h/d?ssl-mode=maybe", "none of DISABLED, PREFERRED"),
        ("h/d?socket=/s", "leave out h"),
        ("h/d?ca=/nowhere", "ca=/nowhere is no file"),
        ("h/d?timeout=0", "timeout=0"),
    ],
)
def test_bad_urls(rest: str, says: str) -> None:
    """What makes no sense in a URL is an error that names it, without the password."""
    with pytest.raises(BadStoreURL, match=says) as caught:
        open_register(f"mysql://{rest}")
    assert "hunter2" not in str(caught.value)


def test_commands(mysql: MySQLServer, opened: Opened, name: str) -> None:
    """The doctor says whether the store can be used, and status which it is, both without the password."""
    user = f"user_{uuid.uuid4().hex[:8]}"
    mysql.sql(f"CREATE USER {user} IDENTIFIED BY 'hunter2'")
    mysql.sql(f"GRANT ALL ON politics.* TO {user}")
    url = mysql.url_of("politics", f"{user}:hunter2")
    opened(url).swap(name, b"", None)
    seen = politics("status", name, "--store", url)
    assert f"{user}:***@127.0.0.1" in seen.out
    well = politics("doctor", "--store", url)
    for text in ("answers a read in", "answers a swap that is refused in", "is the store mysql:", "generation"):
        assert text in well.said
    ill = politics("doctor", "--store", url.replace("/politics?", "/nowhere?"))
    assert ill.status == 1
    assert "nowhere" in ill.said
    assert "hunter2" not in seen.said + well.said + ill.said


def test_fences(mysql: MySQLServer, database: str) -> None:
    """A guard refuses a smaller fence in a transaction that has read before, and undoes with it what is undone.

    It does so whatever engine and character set new tables have. Names differ if one letter is a capital.
    """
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
            cursor.execute("SELECT * FROM politics_fences")  # from now on it reads what there was
        guard.check(one, 8)
        one.commit()
        # From version 11.6 on, MariaDB refuses to change what was changed since the transaction has read.
        with pytest.raises(
            (StaleFence, pymysql.err.OperationalError), match=r"8 has been here|changed since last read"
        ):
            guard.check(two, 7)
        two.rollback()
        with pytest.raises(StaleFence, match="7 is refused, 8 has been here"):
            guard.check(two, 7)
        two.rollback()
        capital.check(two, 1)
        two.commit()


def test_a_later_leader_waits_for_an_effect(mysql: MySQLServer, database: str) -> None:
    """While a transaction with a fence is open, that of a later leader waits."""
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

    register, before = opened(f"mysql://root@127.0.0.1:{mysql.port}/politics?timeout=0.05"), aborted()
    mysql.freeze()
    try:
        for _ in range(12):
            assert not refused(register).permanent
        assert 0 < pending() < 12
    finally:
        mysql.thaw()
    until(lambda: not pending())
    assert aborted() == before
    assert opened(mysql.url).read("x") is None
