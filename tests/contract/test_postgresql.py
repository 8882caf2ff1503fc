"""PostgreSQL behaviour: durability, restores, failover, locks and poolers. See also `test_sql.py`."""

import contextlib
import os
import re
import signal
import tempfile
import threading
import uuid
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from urllib.parse import quote

import psycopg
import pytest

from election import Register, StoreUnavailable, open_register
from election.register import Cell, Swap
from election.stores.postgresql import notifications
from election.stores.postgresql.register import _GENERATION
from politics.jobs import Queue
from politics.ops.doctor.checks import check_store
from politics.ops.doctor.findings import Level
from tests.support import warm
from tests.support.commands import politics
from tests.support.registers import TIMES, increment, read_error, total, wait_for_cell
from tests.support.servers.postgresql import PostgreSQLServer, as_postgres, new_folder, program
from tests.support.servers.proxy import Proxy
from tests.support.waiting import DEADLINE, until

pytestmark = pytest.mark.xdist_group("postgresql")


SHORT_TIMEOUT = "timeout=0.4"


Opened = Callable[[str], Register]


def test_lock_wait_times_out_on_the_server_too(postgresql: PostgreSQLServer, opened: Opened, database, name) -> None:
    register, tolerant = (opened(f"{postgresql.url_of(database)}&{each}") for each in (SHORT_TIMEOUT, "timeout=4"))
    version = tolerant.swap(name, b"", None)
    wait_for_cell(register, name)
    with postgresql.connection(database) as other:
        other.execute("BEGIN")
        other.execute("LOCK TABLE politics_cells IN ACCESS EXCLUSIVE MODE")
        for each in (register, register, tolerant):
            with pytest.raises(StoreUnavailable) as caught:
                each.swap(name, b"late", version)
            assert not caught.value.permanent
        assert "locked politics_cells" in str(caught.value)  # a short timeout may fire before the server's error
        waiting = f"SELECT pid FROM pg_stat_activity WHERE datname = '{database}' AND wait_event_type = 'Lock'"
        until(lambda: not postgresql.sql(waiting))
        other.execute("ROLLBACK")
    assert wait_for_cell(register, name) == Cell(b"", version)


@pytest.mark.parametrize(
    "setting", ["default_transaction_isolation = 'serializable'", "bytea_output = 'escape'", "search_path = ours"]
)
def test_database_settings_have_no_effect(postgresql: PostgreSQLServer, database: str, name: str, setting: str) -> None:
    postgresql.sql("CREATE SCHEMA ours", database)
    postgresql.sql(f"ALTER DATABASE {database} SET {setting}")
    registers = [open_register(postgresql.url_of(database)) for _ in range(2)]
    threads = [threading.Thread(target=increment, args=(each, name, TIMES)) for each in registers]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    assert total(registers[0].read(name)) == 2 * TIMES
    assert registers[0].swap(name + "bytes", bytes(range(256)), None)
    assert registers[1].read(name + "bytes").data == bytes(range(256))  # type: ignore[union-attr]
    for register in registers:
        register.close()


def test_swap_is_durable_despite_synchronous_commit_off(postgresql: PostgreSQLServer, database: str, name: str) -> None:
    postgresql.sql(f"ALTER DATABASE {database} SET synchronous_commit = off")
    postgresql.sql("ALTER SYSTEM SET wal_writer_delay = '10s'")
    postgresql.sql("SELECT pg_reload_conf()")
    until(lambda: postgresql.sql("SHOW wal_writer_delay") == [("10s",)])
    with contextlib.closing(open_register(postgresql.url_of(database))) as register:
        register.read(name)  # creates the table
        versions = [register.swap(name, b"", None)]
        versions += register.swap_many([Swap(name + "many", b"", None)])
        postgresql.stop()
        postgresql.start()
        wait_for_cell(register, name)
        assert [version[1] for version in register.versions([name, name + "many"])] == [each[1] for each in versions]
    postgresql.sql("ALTER SYSTEM RESET wal_writer_delay")


@pytest.fixture
def without_fsync(postgresql: PostgreSQLServer) -> Iterator[PostgreSQLServer]:
    """The server with `fsync = off`, as on Neon."""
    postgresql.sql("ALTER SYSTEM SET fsync = off")
    postgresql.sql("SELECT pg_reload_conf()")
    try:
        until(lambda: postgresql.sql("SHOW fsync") == [("off",)])
        yield postgresql
    finally:
        postgresql.sql("ALTER SYSTEM RESET ALL")
        postgresql.sql("SELECT pg_reload_conf()")
        until(lambda: postgresql.sql("SHOW fsync") == [("on",)])


def test_fsync_off_is_rejected(without_fsync: PostgreSQLServer, opened: Opened) -> None:
    error = read_error(opened(without_fsync.url))
    assert error.permanent
    assert "fsync = off" in str(error)
    assert "add ?durable=yes" in str(error)


def test_durable_option_allows_fsync_off_and_waits_for_remote_storage(
    without_fsync: PostgreSQLServer, opened: Opened, database: str, name: str
) -> None:
    url = f"{without_fsync.url_of(database)}&durable=yes"
    register = opened(url)
    version = register.swap(name, b"1", None)
    assert version is not None
    without_fsync.sql(f"ALTER DATABASE {database} SET synchronous_commit = local")
    without_fsync.sql("ALTER SYSTEM SET synchronous_standby_names = 'storage'")
    without_fsync.sql("SELECT pg_reload_conf()")
    try:
        until(lambda: without_fsync.sql("SHOW synchronous_standby_names") == [("storage",)])
        with pytest.raises(StoreUnavailable, match="timed out"):  # the standby does not exist
            opened(re.sub("timeout=[^&]*", "timeout=0.5", url)).swap(name, b"2", version)
    finally:
        without_fsync.sql("ALTER SYSTEM RESET synchronous_standby_names")
        without_fsync.sql("SELECT pg_reload_conf()")
        until(lambda: without_fsync.sql("SHOW synchronous_standby_names") == [("",)])


@pytest.mark.parametrize(
    ("ddl", "keyword"),
    [
        ("ALTER FUNCTION pg_catalog.pg_relation_filepath(regclass) RENAME TO hidden", "PostgreSQL itself"),
        (
            "CREATE OR REPLACE FUNCTION pg_catalog.version() RETURNS text LANGUAGE sql "
            "AS $$ SELECT 'PostgreSQL 15.12-YB-2025.2.0.0-b0 on x86_64' $$",
            "PostgreSQL itself",
        ),
    ],
)
def test_cockroachdb_and_yugabytedb_are_rejected(
    postgresql: PostgreSQLServer, opened: Opened, database: str, ddl: str, keyword: str
) -> None:
    postgresql.sql(ddl, database)
    error = read_error(opened(postgresql.url_of(database)))
    assert error.permanent
    assert keyword in str(error)


@pytest.mark.parametrize(
    ("ddl", "keyword"),
    [
        ("CREATE UNLOGGED TABLE politics_cells (name bytea PRIMARY KEY, data bytea, version bytea)", "unlogged"),
        ("CREATE VIEW politics_cells AS SELECT 1", "ordinary table"),
        ("CREATE TABLE politics_cells (name bytea, data bytea, version bytea)", "constraint"),
        ("CREATE TABLE politics_cells (name bytea PRIMARY KEY, data bytea)", "version"),
        ("CREATE TABLE politics_cells (name text PRIMARY KEY, data bytea, version bytea)", "text"),
    ],
)
def test_incompatible_table_is_rejected(
    postgresql: PostgreSQLServer, opened: Opened, database: str, ddl: str, keyword: str
) -> None:
    postgresql.sql(ddl, database)
    register = opened(postgresql.url_of(database))
    with pytest.raises(StoreUnavailable, match=keyword) as caught:
        assert register.read("x") or register.swap("x", b"", None)
    assert caught.value.permanent


def test_table_made_unlogged_in_use_is_rejected(postgresql: PostgreSQLServer, opened: Opened, database, name) -> None:
    register = opened(postgresql.url_of(database))
    old = register.swap(name, b"", None)
    postgresql.sql("ALTER TABLE politics_cells SET UNLOGGED", database)
    assert register.swap(name, b"", old) is None
    register.version(name)
    assert "unlogged" in str(read_error(register))
    postgresql.sql("ALTER TABLE politics_cells SET LOGGED", database)
    assert register.swap(name, b"", register.version(name)) is not None


def test_any_password_works_and_a_wrong_one_fails_permanently(postgresql: PostgreSQLServer, opened, database) -> None:
    user, password = f"user_{uuid.uuid4().hex[:8]}", "p@ss:w/rd#?%"
    access = postgresql.folder / "pg_hba.conf"
    before = access.read_text()
    postgresql.sql(f"CREATE ROLE {user} LOGIN SUPERUSER PASSWORD '{password}'")
    access.write_text(f"host all {user} 127.0.0.1/32 scram-sha-256\n{before}")
    postgresql.sql("SELECT pg_reload_conf()")
    url = postgresql.url_of(database, user)
    until(lambda: "no password supplied" in str(read_error(opened(url))))
    assert opened(url.replace(user, f"{user}:{quote(password, safe='')}")).read("x") is None
    error = read_error(opened(url.replace(user, f"{user}:hunter2")))
    assert error.permanent
    assert "password authentication failed" in str(error)
    assert "hunter2" not in str(error)
    access.write_text(before)
    postgresql.sql("SELECT pg_reload_conf()")


def test_three_grants_suffice_and_missing_ones_are_named(postgresql: PostgreSQLServer, opened, database, name) -> None:
    user = f"user_{uuid.uuid4().hex[:8]}"
    postgresql.sql(f"CREATE ROLE {user} LOGIN")
    register = opened(postgresql.url_of(database, user))
    error = read_error(register)
    assert error.permanent
    assert "SELECT, INSERT, UPDATE and DELETE on politics_cells, and CREATE" in str(error)
    owner = opened(postgresql.url_of(database))
    version = owner.swap(name, b"", None)
    postgresql.sql(f"GRANT SELECT, INSERT, UPDATE ON politics_cells TO {user}", database)
    assert register.swap(name, b"mine", version) is not None
    assert register.swap(name + "new", b"", None) is not None
    assert register.identity() == owner.identity()
    assert list(register.names()) == [name, name + "new"]  # type: ignore[arg-type]


@pytest.mark.parametrize("encoding", ["LATIN1", "SQL_ASCII"])
def test_names_work_in_any_database_encoding(postgresql: PostgreSQLServer, opened: Opened, encoding: str) -> None:
    database = f"db_{encoding.lower()}"
    postgresql.sql(f"CREATE DATABASE {database} TEMPLATE template0 ENCODING '{encoding}'")
    register = opened(postgresql.url_of(database))
    assert register.swap("Zürich ☃", b"\xff", None) is not None
    assert register.read("Zürich ☃").data == b"\xff"  # type: ignore[union-attr]
    assert register.names() == ["Zürich ☃"]


def test_concurrent_table_creation_fails_no_client(postgresql: PostgreSQLServer, opened, database, name) -> None:
    registers = [opened(postgresql.url_of(database)) for _ in range(16)]
    gate, won = threading.Barrier(16), list[object]()

    def use(register: Register) -> None:
        gate.wait()
        won.append(register.swap(name, b"", None))

    threads = [threading.Thread(target=use, args=(each,)) for each in registers]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    assert len(won) == 16
    assert sum(each is not None for each in won) == 1


@pytest.mark.parametrize("how", ["truncated", "restored"])
def test_restored_table_starts_a_new_generation(
    postgresql: PostgreSQLServer, opened: Opened, database: str, name: str, tmp_path: Path, how: str
) -> None:
    register = opened(postgresql.url_of(database))
    old = register.swap(name, b"backup", None)
    where = ["-h", "127.0.0.1", "-p", postgresql.port, "-U", "postgres", "-d", database]
    with tempfile.TemporaryDirectory() as folder:
        os.chmod(folder, 0o777)
        clean = ["--clean"] if how == "restored" else ["--data-only"]
        postgresql.run("pg_dump", *where, *clean, "-f", f"{folder}/dump")
        if how == "truncated":
            postgresql.sql("TRUNCATE politics_cells", database)
        postgresql.run("psql", "-v", "ON_ERROR_STOP=1", *where, "-f", f"{folder}/dump")
    cell = register.read(name)
    assert cell is not None
    assert cell.data == b"backup"
    assert register.generation(cell.version) != register.generation(old)
    assert register.swap(name, b"late", old) is None
    assert register.swap(name, b"next", cell.version) is not None


def standby_of(primary: PostgreSQLServer) -> PostgreSQLServer:
    folder = new_folder()
    primary.run(
        "pg_basebackup", "-h", "127.0.0.1", "-p", primary.port, "-U", "postgres", "-D", folder, "-R", "-c", "fast",
        "--no-sync",
    )  # fmt: skip
    return PostgreSQLServer(folder=folder)


def test_job_queue_skips_standbys_unless_the_user_chooses(
    postgresql: PostgreSQLServer, database: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    def put(url: str) -> None:
        with Queue(url) as queue:
            queue.put("job")

    put(postgresql.url_of(database))
    with standby_of(postgresql) as standby:
        hosts = f"127.0.0.1:{standby.port},127.0.0.1:{postgresql.port}"
        url = f"postgresql://postgres@{hosts}/{database}?timeout=10"
        put(url)
        put(f"postgresql://postgres@/{database}?host=127.0.0.1,127.0.0.1&port={standby.port},{postgresql.port}")
        with Queue(standby.url_of(database)) as on_standby:  # a single host may be a standby, for reading
            until(lambda: on_standby.size() == 3)
        with pytest.raises(StoreUnavailable, match="read-only"):
            put(f"{url}&target_session_attrs=any")
        monkeypatch.setenv("PGTARGETSESSIONATTRS", "any")
        with pytest.raises(StoreUnavailable, match="read-only"):
            put(url)


def test_standby_is_skipped_and_promotion_starts_a_new_generation(postgresql: PostgreSQLServer, opened, name) -> None:
    primary = opened(postgresql.url)
    old = primary.swap(name, b"replicated", None)
    with standby_of(postgresql) as standby:
        alone = opened(standby.url)
        error = read_error(alone)
        assert "standby" in str(error)
        assert not error.permanent
        hosts = f"127.0.0.1:{standby.port},127.0.0.1:{postgresql.port}"
        assert opened(f"postgresql://postgres@{hosts}/postgres?timeout=10").version(name) == old
        # A pooler can route a validated session to the standby, whose promotion must then restart every wait.
        query = f"SELECT {_GENERATION} FROM politics_cells LIMIT 1"
        ((before_promotion,),) = standby.sql(query)
        warm.run(
            [program("pg_ctl"), "promote", "-D", str(standby.folder)], check=True, capture_output=True, cwd="/",
            timeout=DEADLINE, **as_postgres(),
        )  # fmt: skip
        cell = wait_for_cell(alone, name)
        assert cell is not None
        assert cell.data == b"replicated"
        assert alone.generation(cell.version) not in (primary.generation(old), before_promotion)
        assert standby.sql(query) == [(alone.generation(cell.version),)]
        assert alone.swap(name, b"late", old) is None


def test_watch_notifies_on_swap_disconnect_and_reconnect(postgresql: PostgreSQLServer, opened: Opened, name) -> None:
    one, two = opened(postgresql.url), opened(postgresql.url)
    notified, others = threading.Semaphore(0), threading.Semaphore(0)
    hints, silent = two.watch(name, notified.release), two.watch(name + "other", others.release)
    assert hints is not None
    assert silent is not None
    until(lambda: hints.live and silent.live)
    assert notified.acquire(timeout=DEADLINE)  # the subscription is active
    assert others.acquire(timeout=DEADLINE)
    version = one.swap(name, b"", None)
    assert version is not None
    assert notified.acquire(timeout=DEADLINE)
    assert not others.acquire(blocking=False)
    assert one.swap(name, b"", None) is None
    assert one.swap_many([Swap(name, b"", version)]) != [None]
    assert notified.acquire(timeout=DEADLINE)
    assert not notified.acquire(blocking=False)
    postgresql.stop()
    assert notified.acquire(timeout=DEADLINE)
    assert not hints.live
    postgresql.start()
    until(lambda: hints.live)
    assert notified.acquire(timeout=DEADLINE)
    hints.close()
    hints.close()
    assert not hints.live
    assert silent.live
    silent.close()
    until(lambda: not [each for each in threading.enumerate() if each.name == "store hints"])


def test_watch_detects_a_frozen_server(
    postgresql: PostgreSQLServer, opened: Opened, name: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(notifications, "HEARTBEAT_SECONDS", 0.1)
    register, notified = opened(f"{postgresql.url_of('postgres')}&{SHORT_TIMEOUT}"), threading.Semaphore(0)
    hints = register.watch(name, notified.release)
    assert hints is not None
    until(lambda: hints.live)
    assert notified.acquire(timeout=DEADLINE)
    postgresql.freeze()
    try:
        until(lambda: not hints.live)
        assert notified.acquire(timeout=DEADLINE)
    finally:
        postgresql.thaw()
    until(lambda: hints.live)


def fake_backend_pid(answer: bytes) -> bytes:
    """Replace the backend's process ID with an impossible one, as a pooler does."""
    key = answer.find(b"K\x00\x00\x00\x0c")
    return answer if key < 0 else answer[: key + 5] + b"\x7f\xff\xff\xff" + answer[key + 9 :]


def test_swaps_work_through_a_pooler_and_listen_is_never_sent(postgresql: PostgreSQLServer, opened, name) -> None:
    with Proxy(postgresql.port) as proxy:
        proxy.alter = fake_backend_pid
        register = opened(postgresql.url.replace(str(postgresql.port), str(proxy.port)))
        hints = register.watch(name, lambda: None)
        assert hints is not None
        until(lambda: len(proxy.connections) > 2)  # it has tried more than once
        assert not hints.live
        assert register.swap(name, b"", None) is not None
        assert not any(b"LISTEN" in sent for sent in proxy.connections)


def test_forked_child_does_not_disturb_watches(postgresql: PostgreSQLServer, opened: Opened, name: str) -> None:
    register, notified = opened(postgresql.url), threading.Semaphore(0)
    hints = register.watch(name, notified.release)
    assert hints is not None
    until(lambda: hints.live)
    assert notified.acquire(timeout=DEADLINE)
    pid = os.fork()
    if pid == 0:
        try:
            assert not hints.live
            hints.close()
            register.close()
            own = register.watch(name, lambda: None)
            assert own is not None
            until(lambda: own.live)
            os._exit(0)
        finally:
            os._exit(1)
    assert os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]) == 0
    assert register.swap(name, b"", None) is not None
    assert notified.acquire(timeout=DEADLINE)
    assert hints.live


def test_errors_and_repr_never_contain_the_password(postgresql: PostgreSQLServer, opened: Opened) -> None:
    for url, permanent in [
        (f"postgresql://nobody:hunter2@127.0.0.1:{postgresql.port}/postgres", True),
        (f"postgres://127.0.0.1:{postgresql.port}/nowhere?user=postgres&password=hunter2", True),
        (f"postgresql://postgres:hunter2@127.0.0.1:{postgresql.port}/postgres?sslmode=require", True),
        ("postgresql://postgres:hunter2@127.0.0.1:1/postgres", False),
    ]:
        register = opened(url)
        error = read_error(register)
        assert error.permanent == permanent, error
        assert "hunter2" not in f"{error}{error.__cause__}{register!r}"


def test_status_and_doctor_redact_the_password(
    postgresql: PostgreSQLServer, opened: Opened, name: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("politics.ops.doctor.probe.WATCH_TIMEOUT_SECONDS", DEADLINE)
    url = postgresql.url.replace("postgres@", "postgres:hunter2@")
    opened(url).swap(name, b"", None)
    seen = politics("status", name, "--store", url)
    assert "postgres:***@127.0.0.1" in seen.out
    alone = {"POLITICS_INTERFACES": "203.0.113.1"}
    healthy = politics("doctor", "--store", url, **alone)
    for text in ("a read", "no-op write", "store postgresql:", "generation"):
        assert text in healthy.said
    assert "sends change notifications" in healthy.said
    assert opened(url).names() == opened(postgresql.url).names()
    failing = politics("doctor", "--store", url.replace("/postgres?", "/nowhere?"), **alone)
    assert failing.status == 1
    assert 'database "nowhere" does not exist' in failing.said
    assert "hunter2" not in seen.said + healthy.said + failing.said


def test_register_recovers_after_a_graceful_restart(postgresql: PostgreSQLServer, opened: Opened, name: str) -> None:
    register = opened(postgresql.url)
    version = register.swap(name, b"", None)
    postgresql.stop(signal.SIGINT)
    assert not read_error(register).permanent
    postgresql.start()
    cell = wait_for_cell(register, name)
    assert cell is not None
    assert cell.version[1] == version[1]


def doctor_says(level: Level, register: Register) -> str:
    """Join the texts of the doctor's findings of this level about a store."""
    return "\n".join(finding.text for finding in check_store(register, True, 10.0, []) if finding.level is level)


def roles_with_own_schemas(postgresql: PostgreSQLServer, database: str) -> tuple[str, str]:
    roles = f"shop_{database}", f"batch_{database}"
    for role in roles:
        postgresql.sql(f"CREATE ROLE {role} LOGIN; CREATE SCHEMA AUTHORIZATION {role}", database)
    return roles


def test_second_table_is_refused_unless_its_schema_was_asked_for(
    postgresql: PostgreSQLServer, opened: Opened, database: str
) -> None:
    shop, batch = roles_with_own_schemas(postgresql, database)
    shop_url, batch_url = (postgresql.url_of(database, role) for role in (shop, batch))
    identity = opened(shop_url).identity()
    assert "politics_cells" not in doctor_says(Level.ADVICE, opened(shop_url))

    error = read_error(opened(batch_url))
    assert error.permanent
    assert f"?schema={shop} " in str(error)
    postgresql.sql(f"GRANT USAGE ON SCHEMA {shop} TO {batch}; GRANT ALL ON {shop}.politics_cells TO {batch}", database)
    assert opened(f"{batch_url}&schema={shop}").identity() == identity

    separate = opened(f"{batch_url}&schema={batch}").identity()
    assert separate != identity
    assert opened(batch_url).identity() == separate, "a table that exists still opens"
    assert f"in {batch}," in doctor_says(Level.ADVICE, opened(shop_url))
    assert doctor_says(Level.DANGER, opened(shop_url)) == ""


@pytest.mark.parametrize("change", ["REVOKE USAGE ON LANGUAGE plpgsql FROM PUBLIC", "DROP EXTENSION plpgsql"])
def test_first_table_needs_no_plpgsql(postgresql: PostgreSQLServer, opened: Opened, database: str, change: str) -> None:
    shop, batch = roles_with_own_schemas(postgresql, database)
    postgresql.sql(change, database)
    register = opened(postgresql.url_of(database, shop))
    assert register.swap("report", b"data", None)
    assert f"?schema={shop} " in str(read_error(opened(postgresql.url_of(database, batch))))
    assert register.other_schemas() == []


@pytest.mark.parametrize("is_same_role", [False, True])
def test_two_creators_make_one_table(
    postgresql: PostgreSQLServer, opened: Opened, database: str, is_same_role: bool
) -> None:
    """Both have found no table. The test holds their advisory lock until both are about to create one."""
    shop, batch = roles_with_own_schemas(postgresql, database)
    roles = (shop, shop) if is_same_role else (shop, batch)
    registers = [opened(f"{postgresql.url_of(database, role)}&timeout=30") for role in roles]
    waiters = "SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'advisory' AND datname = current_database()"
    address = postgresql.url_of(database).partition("?")[0]
    with ThreadPoolExecutor() as threads, psycopg.connect(address, autocommit=True) as admin:
        admin.execute("SELECT pg_advisory_lock(hashtext('politics_cells'))")
        reads = [threads.submit(register.read, "a") for register in registers]
        until(lambda: admin.execute(waiters).fetchone() == (2,), "both creators")
        admin.execute("SELECT pg_advisory_unlock_all()")
        errors = [str(read.exception()) for read in reads if read.exception()]
        assert admin.execute("SELECT count(*) FROM pg_class WHERE relname = 'politics_cells'").fetchone() == (1,)
    assert ["?schema=" in error for error in errors] == ([] if is_same_role else [True])


def test_doctor_reports_commits_that_wait_for_a_lost_standby(
    postgresql: PostgreSQLServer, opened: Opened, database: str
) -> None:
    url = postgresql.url_of(database)
    identity = opened(url).identity()
    postgresql.sql("ALTER SYSTEM SET synchronous_standby_names = 'lost'")
    postgresql.sql("SELECT pg_reload_conf()")
    try:
        until(lambda: postgresql.sql("SHOW synchronous_standby_names") == [("lost",)])
        unreplicated = opened(f"{url}&options=-csynchronous_commit%3Dlocal")
        assert doctor_says(Level.DANGER, unreplicated) == ""
        impatient = opened(f"{url}&{SHORT_TIMEOUT}")
        for _ in range(2):
            until(lambda: "standby" in doctor_says(Level.DANGER, impatient), "the finding")
        assert unreplicated.swap("a", b"1", None)  # the doctor's waiting commit blocks nobody else
    finally:
        postgresql.sql("ALTER SYSTEM RESET synchronous_standby_names")
        postgresql.sql("SELECT pg_reload_conf()")
        until(lambda: postgresql.sql("SHOW synchronous_standby_names") == [("",)])
    assert doctor_says(Level.DANGER, opened(url)) == ""
    assert opened(url).identity() == identity
