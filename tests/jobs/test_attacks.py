"""What may happen to a queue: workers and databases are killed, disks are full, and files are something else."""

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
from politics.jobs import Queue, database
from politics.jobs.admin import waiting
from tests.jobs.conftest import ON_MYSQL, ON_POSTGRESQL, Make
from tests.jobs.test_queue import drained, taken
from tests.support import warm
from tests.support.processes import ROOT, python
from tests.support.servers.mysql import MySQLServer
from tests.support.servers.postgresql import PostgreSQLServer
from tests.support.waiting import DEADLINE, until


def test_workers_are_killed(url: str) -> None:
    """No job is lost, only those that were under way are begun again, and their attempts say so."""
    # In a process without threads, which forks its workers.
    done = warm.run([sys.executable, "-m", "tests.jobs.attack", url, "60"], capture_output=True, text=True, cwd=ROOT)
    assert "60 jobs" in done.stdout, done.stderr


@pytest.mark.parametrize("kind", [ON_POSTGRESQL, ON_MYSQL])
def test_the_database_is_killed(request: pytest.FixtureRequest, kind: str, caplog: pytest.LogCaptureFixture) -> None:
    """Who puts and who works go on when it is back; a hold survives, who waits is woken, and no error is logged."""
    server: PostgreSQLServer | MySQLServer = request.getfixturevalue(kind)
    with Queue(server.url, "killed") as queue, ThreadPoolExecutor(1) as pool:
        queue.put("held")
        job = taken(queue)
        waiting = pool.submit(taken, queue)
        until(lambda: queue._news._live)
        server.stop()
        with pytest.raises(StoreUnavailable):
            queue.put("too early")
        if kind == "postgresql":  # the other one tells of no changes, so nobody listens
            until(lambda: not queue._news._live)
        server.start()
        with job:
            assert job.remaining() > 0
        until(lambda: queue._news._live)
        queue.put("after")
        with waiting.result(DEADLINE) as job:
            assert job.data == "after"
        assert drained(queue) == []
    assert not [record for record in caplog.records if record.exc_info or record.levelno >= logging.ERROR]


def test_a_full_disk(tmp_path: Path) -> None:
    """What is put is refused with a sentence, what was there before is still there, and later all goes on."""
    with Queue(f"sqlite:///{tmp_path}/jobs.db") as queue:
        queue.put("before")
        queue._database.run(text("PRAGMA max_page_count = 1"))  # until the connection is closed, after the error
        with pytest.raises(StoreUnavailable, match="free some space"):
            queue.put("x" * 100_000)
        queue.put("after")
        assert drained(queue) == ["before", "after"]


def test_a_file_that_somebody_has_locked(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Who puts waits for a while, and is told why it is refused; then all goes on."""
    monkeypatch.setattr(database, "BUSY", 0.1)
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
            with pytest.raises(StoreUnavailable, match="somebody has kept it locked"):
                queue.put("refused")
        queue.put("after")
        assert drained(queue) == ["before", "after"]


def test_a_job_is_on_disk_when_it_was_put(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """`put` and `complete` wait until the log of the file is written, also where the file is a link."""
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
def test_a_file_that_is_no_queue(tmp_path: Path, what: str) -> None:
    """One sentence says what to do, also where a worker would wait for ever; the file stays as it is."""
    path = tmp_path / "jobs.db"
    said = {"no database": "something else", "a newer one": "upgrade politics"}.get(what, "cannot be opened")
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
            with pytest.raises((StoreUnavailable, StoreUnusable), match=said) as refusal:
                use()
            assert "\n" not in str(refusal.value)
    assert what != "no database" or path.read_text() == "dear diary\n" * 100


def test_a_wrong_name_of_a_database(url: str) -> None:
    """Nobody waits for it: the error says which name is wrong."""
    if url.startswith("sqlite"):
        return  # there it is a new file
    wrong = re.sub(r"/\w+($|\?)", r"/typo\1", url)
    with Queue(wrong) as queue, pytest.raises(StoreUnavailable, match=r"typo.*typo") as refused:
        queue.claim()
    assert refused.value.permanent


def test_a_url_of_sqlalchemy(url: str) -> None:
    """Programs that use SQLAlchemy name the driver in their URL. That is the same database."""
    driver = {"sqlite": "pysqlite", "postgresql": "psycopg", "mysql": "pymysql"}[url.partition(":")[0]]
    name = uuid.uuid4().hex
    with Queue(url, name) as queue, Queue(url.replace(":", f"+{driver}:", 1), name) as same:
        queue.put("Ann")
        job = same.claim(0)
        assert job is not None
        assert job.data == "Ann"


def test_a_url_as_leases_take_it(postgresql: PostgreSQLServer) -> None:
    """One URL serves both: without a host before the path, as for a socket, with quotation marks, and for Neon."""
    url = f"postgresql:///postgres?host=127.0.0.1&port={postgresql.port}&user=postgres&durable=yes"
    with Queue(f'"{url}"', uuid.uuid4().hex) as queue:
        queue.put("Ann")
        assert queue.size() == 1


def test_databases_of_two_kinds_in_one_program(postgresql: PostgreSQLServer, tmp_path: Path) -> None:
    """Each is asked in its own language, also by a statement that all databases share."""
    for url in (postgresql.url, f"sqlite:///{tmp_path}/jobs.db"):
        with Queue(url, name := uuid.uuid4().hex) as queue:
            queue.put("Ann")
            assert name in waiting(queue._database)


@pytest.mark.parametrize("kind", ["postgresql", "mysql"])
def test_a_variable_that_was_not_replaced(kind: str) -> None:
    """Nobody waits for a host of such a name."""
    with pytest.raises(BadStoreURL, match="not expanded"):
        Queue(f"{kind}://ann@$(HOST)/app")


@pytest.mark.parametrize("password", ["hun@ter2/x", "hun/ter2", "hun?ter2", "hun#ter2", "hun%ter2", "hun@ter2"])
@pytest.mark.parametrize("kind", ["postgresql", "mysql"])
def test_a_password_that_is_not_escaped(kind: str, password: str) -> None:
    """The error says what to write, and shows no part of the password. Nobody waits for a host of such a name."""
    if kind == "mysql" and password in ("hun%ter2", "hun@ter2"):  # which can mean nothing else
        return
    with pytest.raises(BadStoreURL, match="%2F") as caught:
        Queue(f"{kind}://ann:{password}@10.0.0.5/app")
    assert not re.search("hun|ter2", f"{caught.value}{caught.value.__cause__}")


def test_tables_of_somebody_else(tmp_path: Path) -> None:
    """Whoever waits for jobs is told what is wrong."""
    with contextlib.closing(sqlite3.connect(tmp_path / "jobs.db")) as other:
        other.execute("CREATE TABLE politics_jobs (id INTEGER PRIMARY KEY, name TEXT)")
    with Queue(f"sqlite:///{tmp_path}/jobs.db") as queue, pytest.raises(StoreUnavailable, match="no such column"):
        queue.claim()


def test_a_file_that_we_must_not_write(tmp_path: Path) -> None:
    """The refusal says so."""
    with Queue(f"sqlite:///{tmp_path}/jobs.db") as queue:
        queue.put(1)
    code = f"""
import os, sys
from politics.jobs import Queue
os.chmod({str(tmp_path)!r}, 0o755); os.chmod({str(tmp_path / "jobs.db")!r}, 0o444)
if os.getuid() == 0: os.setuid(65534)
try: Queue("sqlite:///{tmp_path}/jobs.db").claim()
except Exception as error: print(error)"""
    done = warm.run([sys.executable, "-c", code], capture_output=True, text=True, check=True)
    assert "must not write" in done.stdout or "cannot be opened" in done.stdout


def test_the_file_is_deleted(tmp_path: Path) -> None:
    """Whoever uses it goes on in a new one, where others find what it puts."""
    with Queue(f"sqlite:///{tmp_path}/jobs.db") as queue:
        queue.put("lost with the file")
        for path in tmp_path.iterdir():
            path.unlink()
        queue.put("in the new file")
        with Queue(f"sqlite:///{tmp_path}/jobs.db") as other:
            assert drained(other) == ["in the new file"]


def test_a_job_that_others_have_locked(make: Make, url: str) -> None:
    """Who waits for a job does not spin while the only one is locked, and gets it afterwards."""
    if url.startswith("sqlite"):
        return  # there is no lock of a job
    queue, other = make(), make()
    number, looks = queue.put("x"), list[Any]()
    look = queue._ours().look
    queue._table.look = lambda: looks.append(1) or look()  # type: ignore[func-returns-value,method-assign]
    with ThreadPoolExecutor(1) as pool:
        with other._database.transaction() as connection:
            connection.execute(text(f"SELECT 1 FROM politics_jobs WHERE id = {number} FOR UPDATE"))
            assert queue.claim(0.5) is None
            assert len(looks) < 60
            waiting = pool.submit(taken, queue)
        assert waiting.result(DEADLINE).id == number


def test_a_transaction_does_not_hold_up_other_holds(make: Make, url: str) -> None:
    """While one job is completed in a long transaction, the others of the worker are renewed."""
    if url.startswith("sqlite"):
        return  # there a transaction holds up everybody, for ten seconds at most
    queue, other = make(lease=3.0), make(lease=3.0)
    queue.put_many(["completed", "running"])
    first, second = taken(queue), taken(queue)
    with other._database.transaction() as connection:
        first.complete(on=connection)
        queue._holds.add(first._hold)  # as if it was just being renewed
        assert other.claim(3.5) is None
        assert second.remaining() > 0
    assert other.claim(0) is None


@pytest.mark.parametrize("days", [-1, 1])
def test_a_clock_that_is_wrong(make: Make, url: str, monkeypatch: pytest.MonkeyPatch, days: int) -> None:
    """A worker whose time of day is wrong takes no job of another one, and loses none."""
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


def test_a_restart_of_the_machine(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    """On SQLite the clock of holds begins anew then; jobs that were held before are free."""
    caplog.set_level(logging.ERROR)
    url = f"sqlite:///{tmp_path}/jobs.db"
    with Queue(url) as queue:
        queue.put("x")
        job = taken(queue)
        queue._database.run(text("UPDATE politics_jobs SET until = until + 1e9"))  # it had run for longer
        with Queue(url) as reborn:
            assert taken(reborn).attempt == 2
        assert job.attempt == 1


def test_ten_make_the_tables_at_once(url: str) -> None:
    """All who begin at the same time find them."""
    gate = threading.Barrier(10)

    def put(_: int) -> int:
        with Queue(url, "at once") as queue:
            gate.wait()
            return queue.put(os.getpid())

    with ThreadPoolExecutor(10) as pool:
        assert len(set(pool.map(put, range(10)))) == 10


def test_what_is_put_reaches_the_disk(tmp_path: Path) -> None:
    """SQLite waits for the disk itself, on a Mac too, where it would otherwise wait only for the disk's own memory."""
    with Queue(f"sqlite:///{tmp_path}/jobs.db") as queue:
        for pragma in ("fullfsync", "checkpoint_fullfsync"):
            assert queue._database.run(text(f"PRAGMA {pragma}")) == [(1,)]


def test_an_sqlite_that_is_too_old(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    """Whoever has it is told at once, and what to do."""
    monkeypatch.setattr(sqlite3, "sqlite_version_info", (3, 25, 3))
    with pytest.raises(BadStoreURL, match=r"3\.26 or later"):
        Queue(f"sqlite:///{tmp_path}/jobs.db")
