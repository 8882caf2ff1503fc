"""Fault injection: killed workers and databases, full disks, wrong files and bad URLs."""

import contextlib
import logging
import os
import re
import sqlite3
import sys
import threading
import time
import uuid
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest
from sqlalchemy import text

from election.errors import BadStoreURL, StoreUnavailable, StoreUnusable
from politics.jobs import Queue
from politics.jobs.admin import queues_with_waiting_jobs
from politics.jobs.databases import database
from tests.integration.politics.jobs.conftest import ON_MYSQL, ON_POSTGRESQL, Make
from tests.support import warm
from tests.support.processes import ROOT, python
from tests.support.queues import drained, taken
from tests.support.servers.mysql import MySQLServer
from tests.support.servers.postgresql import PostgreSQLServer
from tests.support.waiting import DEADLINE, until

pytestmark = pytest.mark.nightly


def test_no_job_is_lost_when_workers_are_killed(url: str) -> None:
    # The script forks, so it needs a process without threads.
    done = warm.run(
        [sys.executable, "-m", "tests.integration.politics.jobs.attack", url, "60"],
        capture_output=True,
        text=True,
        cwd=ROOT,
    )
    assert "60 jobs" in done.stdout, done.stderr


@pytest.mark.parametrize("kind", [ON_POSTGRESQL, ON_MYSQL])
def test_queue_recovers_after_a_database_restart(
    request: pytest.FixtureRequest, kind: str, own_log: pytest.LogCaptureFixture
) -> None:
    server: PostgreSQLServer | MySQLServer = request.getfixturevalue(kind)
    with Queue(server.url, "killed") as queue, ThreadPoolExecutor(1) as pool:
        queue.put("held")
        job = taken(queue)
        waiting = pool.submit(taken, queue)
        until(lambda: queue._process.get().notifier._listening)
        server.stop()
        with pytest.raises(StoreUnavailable):
            queue.put("too early")
        if kind == "postgresql":  # MySQL has no notifications
            until(lambda: not queue._process.get().notifier._listening)
        server.start()
        with job:
            assert job.remaining() > 0
        until(lambda: queue._process.get().notifier._listening)
        queue.put("after")
        with waiting.result(DEADLINE) as job:
            assert job.data == "after"
        assert drained(queue) == []
    assert not [record for record in own_log.records if record.exc_info or record.levelno >= logging.ERROR]


def test_full_disk_rejects_put_and_loses_nothing(tmp_path: Path) -> None:
    with Queue(f"sqlite:///{tmp_path}/jobs.db") as queue:
        queue.put("before")
        queue._database.run(text("PRAGMA max_page_count = 1"))  # lasts until the error closes the connection
        with pytest.raises(StoreUnavailable, match="disk is full"):
            queue.put("x" * 100_000)
        queue.put("after")
        assert drained(queue) == ["before", "after"]


def test_put_times_out_while_the_file_is_locked(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(database, "LOCK_TIMEOUT_SECONDS", 0.1)
    code = f"""
import signal, sqlite3
other = sqlite3.connect({str(tmp_path / "jobs.db")!r}, isolation_level=None)
other.execute("BEGIN IMMEDIATE")
print("locked", flush=True)
signal.pause()"""
    with Queue(f"sqlite:///{tmp_path}/jobs.db") as queue:
        queue.put("before")
        with python(code) as other:
            other.line("locked")
            with pytest.raises(StoreUnavailable, match="locked"):
                queue.put("refused")
        queue.put("after")
        assert drained(queue) == ["before", "after"]


def test_put_and_complete_sync_the_wal_even_through_a_symlink(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "folder").mkdir()
    (tmp_path / "jobs.db").symlink_to(tmp_path / "folder" / "real.db")
    written = list[int]()
    monkeypatch.setattr("os.fdatasync", lambda file: written.append(os.fstat(file).st_ino), raising=False)
    with Queue(f"sqlite:///{tmp_path}/jobs.db") as queue:
        queue.put(1)
        log = (tmp_path / "folder" / "real.db-wal").stat().st_ino
        assert written == [log]
        with taken(queue):
            assert written == [log]
        assert written == [log, log]


@pytest.mark.parametrize("what", ["no database", "a folder", "no folder", "a newer one"])
def test_unusable_file_fails_fast_and_is_left_unchanged(tmp_path: Path, what: str) -> None:
    path = tmp_path / "jobs.db"
    message = {"no database": "not an SQLite", "a newer one": "Upgrade"}.get(what, "cannot open")
    if what == "no database":
        path.write_text("dear diary\n" * 100)
    elif what == "a folder":
        path.mkdir()
    elif what == "no folder":
        path = path / "jobs.db"
    else:
        with Queue(f"sqlite:///{path}") as queue:
            queue.put(1)
            queue._database.run(text("UPDATE politics_jobs_about SET version = 99"))
    with Queue(f"sqlite:///{path}") as queue:
        for use in (queue.claim, lambda: queue.put(1)):
            with pytest.raises((StoreUnavailable, StoreUnusable), match=message) as refusal:
                use()
            assert "\n" not in str(refusal.value)
    assert what != "no database" or path.read_text() == "dear diary\n" * 100


def test_wrong_database_name_is_a_permanent_error(url: str) -> None:
    if url.startswith("sqlite"):
        return  # SQLite would create the file
    wrong = re.sub(r"/\w+($|\?)", r"/typo\1", url)
    with Queue(wrong) as queue, pytest.raises(StoreUnavailable, match=r"typo.*typo") as refused:
        queue.claim()
    assert refused.value.permanent


def test_url_may_name_an_sqlalchemy_driver(url: str) -> None:
    driver = {"sqlite": "pysqlite", "postgresql": "psycopg", "mysql": "pymysql"}[url.partition(":")[0]]
    name = uuid.uuid4().hex
    with Queue(url, name) as queue, Queue(url.replace(":", f"+{driver}:", 1), name) as same:
        queue.put("Ann")
        job = same.claim(0)
        assert job is not None
        assert job.data == "Ann"


def test_lease_store_url_also_works_for_jobs(postgresql: PostgreSQLServer) -> None:
    url = f"postgresql:///postgres?host=127.0.0.1&port={postgresql.port}&user=postgres&durable=yes"
    with Queue(f'"{url}"', uuid.uuid4().hex) as queue:
        queue.put("Ann")
        assert queue.size() == 1


def test_shared_statement_is_compiled_per_dialect(postgresql: PostgreSQLServer, tmp_path: Path) -> None:
    for url in (postgresql.url, f"sqlite:///{tmp_path}/jobs.db"):
        with Queue(url, name := uuid.uuid4().hex) as queue:
            queue.put("Ann")
            assert name in queues_with_waiting_jobs(queue._database)


@pytest.mark.parametrize("kind", ["postgresql", "mysql"])
def test_unexpanded_variable_in_url_is_rejected(kind: str) -> None:
    with pytest.raises(BadStoreURL, match="not expanded"):
        Queue(f"{kind}://ann@$(HOST)/app")


@pytest.mark.parametrize("password", ["hun/ter2", "hun?ter2", "hun#ter2", "hun%ter2"])
@pytest.mark.parametrize("kind", ["postgresql", "mysql"])
def test_unambiguous_password_is_accepted_without_leaking_it(kind: str, password: str) -> None:
    with Queue(f"{kind}://ann:{password}@127.0.0.1:1/app") as queue:
        with pytest.raises(StoreUnavailable, match=r"127\.0\.0\.1") as caught:
            queue.put("job")
        assert not re.search("hun|ter2", f"{queue!r}{caught.value}{caught.value.__cause__}")


@pytest.mark.parametrize(
    ("kind", "password"), [("postgresql", "hun@ter2/x"), ("postgresql", "hun@ter2"), ("mysql", "hun@ter2/x")]
)
def test_ambiguous_password_is_rejected_without_leaking_it(kind: str, password: str) -> None:
    with pytest.raises(BadStoreURL, match="%2F") as caught:
        Queue(f"{kind}://ann:{password}@db.example.com/app")
    assert not re.search("hun|ter2", f"{caught.value}{caught.value.__cause__}")


def test_unrelated_table_with_our_name_is_reported(tmp_path: Path) -> None:
    with contextlib.closing(sqlite3.connect(tmp_path / "jobs.db")) as other:
        other.execute("CREATE TABLE politics_jobs (id INTEGER PRIMARY KEY, name TEXT)")
    with Queue(f"sqlite:///{tmp_path}/jobs.db") as queue, pytest.raises(StoreUnavailable, match="no such column"):
        queue.claim()


def test_read_only_file_is_reported(tmp_path: Path) -> None:
    with Queue(f"sqlite:///{tmp_path}/jobs.db") as queue:
        queue.put(1)
    code = f"""
import os, sys
import urllib.request  # for `Path.as_uri`: the other user may be unable to read this Python's library
from politics.jobs import Queue
os.chmod({str(tmp_path)!r}, 0o755); os.chmod({str(tmp_path / "jobs.db")!r}, 0o444)
if os.getuid() == 0: os.setuid(65534)
try: Queue("sqlite:///{tmp_path}/jobs.db").claim()
except Exception as error: print(error)"""
    done = warm.run([sys.executable, "-c", code], capture_output=True, text=True, check=True)
    assert "read-only" in done.stdout or "cannot open" in done.stdout


def test_deleted_file_is_recreated(tmp_path: Path) -> None:
    with Queue(f"sqlite:///{tmp_path}/jobs.db") as queue:
        queue.put("lost with the file")
        for path in tmp_path.iterdir():
            path.unlink()
        queue.put("in the new file")
        with Queue(f"sqlite:///{tmp_path}/jobs.db") as other:
            assert drained(other) == ["in the new file"]


def test_claim_does_not_spin_on_a_locked_row(make: Make, url: str) -> None:
    if url.startswith("sqlite"):
        return  # SQLite has no row locks
    queue, other = make(), make()
    number, looks = queue.put("x"), list[Any]()
    look = queue._job_table().readiness
    queue._process.get().table.readiness = lambda: looks.append(1) or look()  # type: ignore[func-returns-value,method-assign]
    with ThreadPoolExecutor(1) as pool:
        with other._database.transaction() as connection:
            connection.execute(text(f"SELECT 1 FROM politics_jobs WHERE id = {number} FOR UPDATE"))
            assert queue.claim(0.5) is None
            assert len(looks) < 60
            waiting = pool.submit(taken, queue)
        assert waiting.result(DEADLINE).id == number


def test_long_transaction_does_not_block_other_renewals(make: Make, url: str) -> None:
    if url.startswith("sqlite"):
        return  # on SQLite, a write transaction blocks all writers
    queue, other = make(lease=3.0), make(lease=3.0)
    queue.put_many(["completed", "running"])
    first, second = taken(queue), taken(queue)
    with other._database.transaction() as connection:
        first.complete(on=connection)
        queue._process.get().renewer.add(first._job_lease)  # as if a renewal were in progress
        assert other.claim(3.5) is None
        assert second.remaining() > 0
    assert other.claim(0) is None


@pytest.mark.parametrize("days", [-1, 1])
def test_wrong_wall_clock_does_not_affect_leases(
    make: Make, url: str, monkeypatch: pytest.MonkeyPatch, days: int
) -> None:
    right, wrong = make(), make()
    right.put("x")
    with taken(right) as job:
        real = time.time
        monkeypatch.setattr("time.time", lambda: real() + days * 86400)
        assert wrong.claim(0.1) is None
        job.extend()
    right.put("y")
    with taken(wrong) as job:
        assert right.claim(0.1) is None
        job.extend()


def test_sqlite_leases_expire_after_a_reboot(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.ERROR)
    url = f"sqlite:///{tmp_path}/jobs.db"
    with Queue(url) as queue:
        queue.put("x")
        job = taken(queue)
        queue._database.run(
            text("UPDATE politics_jobs SET until = until + 1e9")
        )  # the uptime was higher before the reboot
        with Queue(url) as reborn:
            assert taken(reborn).attempt == 2
        assert job.attempt == 1


def test_concurrent_clients_can_create_the_tables(url: str) -> None:
    gate = threading.Barrier(10)

    def put(_: int) -> int:
        with Queue(url, "concurrent") as queue:
            gate.wait()
            return queue.put(os.getpid())

    with ThreadPoolExecutor(10) as pool:
        assert len(set(pool.map(put, range(10)))) == 10


def test_sqlite_uses_fullfsync(tmp_path: Path) -> None:
    with Queue(f"sqlite:///{tmp_path}/jobs.db") as queue:
        for pragma in ("fullfsync", "checkpoint_fullfsync"):
            assert queue._database.run(text(f"PRAGMA {pragma}")) == [(1,)]


def test_unsupported_sqlite_version_is_rejected(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.setattr(sqlite3, "sqlite_version_info", (3, 25, 3))
    with pytest.raises(BadStoreURL, match=r"3\.26 or later"):
        Queue(f"sqlite:///{tmp_path}/jobs.db")
