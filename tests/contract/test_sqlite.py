"""SQLite-specific behaviour: deleted, replaced, copied and corrupt files."""

import contextlib
import os
import sqlite3
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from election import Candidate, LeasePolicy, Lock, Register, StoreUnavailable, open_register
from tests.released import RELEASED, run_released
from tests.support.processes import python
from tests.support.waiting import SOON


@pytest.fixture
def path(tmp_path: Path) -> Path:
    return tmp_path / "directory" / "store.db"


@pytest.fixture
def register(path: Path) -> Iterator[Register]:
    with contextlib.closing(open_register(f"sqlite:///{path}")) as register:
        yield register


def remove(path: Path, *, whole: bool = True) -> None:
    """Delete the database and, if `whole`, its WAL and journal files."""
    for suffix in ("", "-wal", "-shm", "-journal") if whole else ("",):
        Path(f"{path}{suffix}").unlink(missing_ok=True)


def test_full_disk_is_a_transient_error(path: Path) -> None:
    code = """
import resource, sys
from election import StoreUnavailable, open_register
resource.setrlimit(resource.RLIMIT_FSIZE, (0, 0))
try:
    open_register(sys.argv[1]).identity()
except StoreUnavailable as error:
    sys.stdout.write(f"{error.permanent} {error}")
"""
    with python(code, f"sqlite:///{path}") as process:
        _, output = process.result()
    assert output.startswith("False ")
    assert "disk space" in output


KEEPS_THE_FILE_OPEN = """
import sys, threading
from election import StoreUnavailable, open_register
try:
    if sys.argv[1] == "queue":
        from politics.jobs import Queue
        queue = Queue(sys.argv[2])
        queue.put("job")
    else:
        register = open_register(sys.argv[2])
        register.identity()
except StoreUnavailable as error:
    sys.exit(str(error))
print("open", flush=True)
threading.Event().wait()
"""


@pytest.mark.parametrize("kind", ["register", "queue"])
def test_error_names_the_files_that_a_deleted_database_left(tmp_path: Path, kind: str) -> None:
    path = tmp_path / "store.db"
    with python(KEEPS_THE_FILE_OPEN, kind, f"sqlite:///{path}") as first:
        first.line("open")
        remove(path, whole=False)
        with python(KEEPS_THE_FILE_OPEN, kind, f"sqlite:///{path}") as second:
            _, output = second.result()
        assert "-wal and -shm" in output
        assert "stop all processes" in output
        assert Path(f"{path}-shm").exists()  # deleting it now could give a lock two holders


REPAIRED_PERMISSIONS = """
import contextlib, os, sqlite3, sys, tempfile
from pathlib import Path
from election import StoreUnavailable, open_register
from politics.jobs import Queue

def write(url):
    if sys.argv[1] == "queue":
        queue = Queue(url)
        return lambda: queue.put("job")
    register = open_register(url)
    return lambda: register.swap(os.urandom(8).hex(), b"", None)

with tempfile.TemporaryDirectory() as folder:
    write(f"sqlite:///{folder}/imports.db")()  # while every module is still readable
if os.getuid() == 0:  # permissions do not bind root
    os.setuid(65534)
with tempfile.TemporaryDirectory(dir="/tmp") as folder:
    path = Path(folder, "store.db")
    if os.fork() == 0:  # leave the WAL and its index behind, as another user's worker would
        first = write(f"sqlite:///{path}")
        first()
        os._exit(0)
    os.wait()
    Path(f"{path}-shm").chmod(0o400)
    attempt = write(f"sqlite:///{path}")
    try:
        attempt()
    except StoreUnavailable as error:
        print("refused:", error.permanent)
    Path(f"{path}-shm").chmod(0o600)
    print("written:", bool(attempt()))
"""


@pytest.mark.parametrize("user", ["register", "queue"])
def test_repaired_permissions_take_effect_at_the_next_attempt(user: str) -> None:
    with python(REPAIRED_PERMISSIONS, user) as process:
        _, output = process.result()
    assert "refused: True" in output
    assert "written: True" in output


READ_ONLY_FILE = """
import contextlib, os, tempfile
from pathlib import Path
from election import StoreUnavailable, open_register

with tempfile.TemporaryDirectory() as folder:
    open_register(f"sqlite:///{folder}/imports.db").swap("a", b"", None)  # while every module is still readable
if os.getuid() == 0:  # permissions do not bind root
    os.setuid(65534)
with tempfile.TemporaryDirectory(dir="/tmp") as folder:
    path = Path(folder, "store.db")
    other = open_register(f"sqlite:///{path}")
    other.swap("a", b"", None)
    path.chmod(0o400)
    register = open_register(f"sqlite:///{path}")
    descriptors = []
    for _ in range(20):
        with contextlib.suppress(StoreUnavailable):
            register.swap("b", b"", None)
        descriptors.append(len(os.listdir("/dev/fd")))
    print("leaked:", descriptors[-1] - descriptors[0])
    path.chmod(0o600)
    print("written:", bool(register.swap("b", b"", None)))
"""


def test_writes_to_a_read_only_file_leak_no_descriptors_beside_another_connection() -> None:
    with python(READ_ONLY_FILE) as process:
        _, output = process.result()
    assert "leaked: 0" in output
    assert "written: True" in output


@pytest.mark.parametrize("whole", [True, False])
def test_all_clients_switch_to_the_new_file_after_deletion(path: Path, register: Register, whole: bool) -> None:
    version = register.swap("a", b"old", None)
    identity = register.identity()
    remove(path, whole=whole)
    with contextlib.closing(open_register(f"sqlite:///{path}")) as other:
        assert other.read("a") is None
        assert other.swap("b", b"new", None) is not None
        assert register.swap("a", b"late", version) is None
        assert register.read("b").data == b"new"  # type: ignore[union-attr]
        assert register.identity() == other.identity() != identity
        for _ in range(20):
            for client in (other, register):
                cell = client.read("b")
                assert cell is not None
                assert client.swap("b", b"new", cell.version) is not None


def test_replacing_the_file_invalidates_versions(path: Path, register: Register, tmp_path: Path) -> None:
    with contextlib.closing(open_register(f"sqlite:///{tmp_path}/other.db")) as other:
        other.swap("a", b"other", None)
    version = register.swap("a", b"mine", None)
    remove(path)
    os.replace(tmp_path / "other.db", path)
    assert register.swap("a", b"late", version) is None
    assert register.read("a").data == b"other"  # type: ignore[union-attr]


def test_file_replaced_during_open_is_reopened(path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    connect, register = sqlite3.connect, open_register(f"sqlite:///{path}")

    def replaced_meanwhile(*args: object, **options: object) -> sqlite3.Connection:
        db = connect(*args, **options)  # type: ignore[call-overload]
        monkeypatch.undo()
        path.unlink()
        with contextlib.closing(open_register(f"sqlite:///{path}")) as other:
            other.swap("a", b"seen", None)
        return db  # type: ignore[no-any-return]

    monkeypatch.setattr(sqlite3, "connect", replaced_meanwhile)
    with contextlib.closing(register):
        with contextlib.suppress(StoreUnavailable):
            register.read("a")
        assert register.read("a").data == b"seen"  # type: ignore[union-attr]


def test_new_file_remembers_nothing(register: Register) -> None:
    assert not register.remembers(10)
    assert register.remembers(0)


def copy(path: Path, to: Path) -> Path:
    """Back up the database to `to`."""
    with contextlib.closing(sqlite3.connect(path)) as source, contextlib.closing(sqlite3.connect(to)) as target:
        source.backup(target)
    return to


def generation(register: Register, name: str) -> str:
    cell = register.read(name)
    assert cell is not None
    return register.generation(cell.version)


def edit(path: Path, sql: str) -> None:
    with contextlib.closing(sqlite3.connect(path, isolation_level=None)) as db:
        db.executescript(sql)


@pytest.fixture
def aged(path: Path, register: Register) -> Register:
    """A register whose file is hours old and has the cell `a`."""
    register.swap("a", b"mine", None)
    edit(path, "UPDATE store SET born = born - 10000")
    assert register.remembers(10)
    return register


def test_generation_survives_reopen_and_rename(aged: Register, path: Path) -> None:
    first, identity = generation(aged, "a"), aged.identity()
    aged.close()
    assert (generation(aged, "a"), aged.identity()) == (first, identity)
    os.link(path, path.with_name("link.db"))
    with contextlib.closing(open_register(f"sqlite:///{path}")) as other:
        assert (generation(other, "a"), other.identity()) == (first, identity)
    aged.close()
    path.rename(path.with_name("moved.db"))
    with contextlib.closing(open_register(f"sqlite:///{path.with_name('moved.db')}")) as moved:
        assert (generation(moved, "a"), moved.identity()) == (first, identity)
        assert moved.remembers(10)


def test_copy_has_a_new_generation_and_identity(aged: Register, path: Path) -> None:
    cell, identity = aged.read("a"), aged.identity()
    assert cell is not None
    with contextlib.closing(open_register(f"sqlite:///{copy(path, path.with_name('copy.db'))}")) as other:
        assert other.read("a").data == b"mine"  # type: ignore[union-attr]
        assert generation(other, "a") != generation(aged, "a")
        assert other.identity() != identity
        assert not other.remembers(10)
        assert other.swap("a", b"late", cell.version) is None
    assert (aged.identity(), aged.remembers(10)) == (identity, True)
    assert aged.swap("a", b"still", cell.version) is not None


def test_restored_backup_starts_a_new_generation(aged: Register, path: Path) -> None:
    backup = copy(path, path.with_name("backup"))
    before, version = generation(aged, "a"), aged.version("a")
    later = aged.swap("b", b"later", None)
    remove(path)
    os.replace(backup, path)
    assert aged.swap("a", b"late", version) is None
    assert aged.swap("b", b"late", later) is None
    assert (aged.version("a") != version, aged.version("b")) == (True, None)
    assert generation(aged, "a") != before
    assert not aged.remembers(10)


def test_path_may_contain_a_hash(tmp_path: Path) -> None:
    """Older releases cut the path at `#`. If their file exists, it stays in use."""
    for directory, used in (("C# projects", "C# projects/leases.db"), ("F# projects", "F")):
        (tmp_path / directory).mkdir()
        if used == "F":
            (tmp_path / used).touch()
        with contextlib.closing(open_register(f"sqlite:///{tmp_path}/{directory}/leases.db")) as register:
            register.swap("a", b"here", None)
        assert (tmp_path / used).stat().st_size
    (tmp_path / "C").touch()  # an unrelated file
    with contextlib.closing(open_register(f"sqlite:///{tmp_path}/C# projects/leases.db")) as register:
        assert register.read("a")


def test_backup_with_a_reused_inode_starts_a_new_generation(path: Path) -> None:
    names = set[str]()
    url, backup = f"sqlite:///{path}", path.with_name("backup")
    for _ in range(5):
        with contextlib.closing(open_register(url)) as register:
            register.swap("a", b"", None)
            names.add(generation(register, "a"))
            backup.unlink(missing_ok=True)
            data = copy(path, backup).read_bytes()
        remove(path)
        path.write_bytes(data)
    assert len(names) == 5


def test_client_without_birth_times_agrees_on_the_generation(
    aged: Register, path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    first = generation(aged, "a")
    monkeypatch.setattr("election.stores.sqlite.register.birth_time", lambda _path: "")
    with contextlib.closing(open_register(f"sqlite:///{path}")) as blind:
        assert generation(blind, "a") == generation(aged, "a") == first
        edit(path, "DELETE FROM generation")
        second = generation(blind, "a")
        assert second not in ("", first)
        assert generation(aged, "a") not in ("", first, second)
        assert generation(blind, "a") == generation(aged, "a")
    with contextlib.closing(open_register(f"sqlite:///{copy(path, path.with_name('copy.db'))}")) as other:
        assert generation(other, "a") not in (first, generation(aged, "a"))


def test_backup_of_a_copy_restored_in_place_is_detected(aged: Register, path: Path) -> None:
    other = copy(path, path.with_name("copy.db"))
    with contextlib.closing(open_register(f"sqlite:///{other}")) as client:
        client.swap("b", b"copy", None)
    before, version = generation(aged, "a"), aged.version("a")
    copy(other, path)
    assert aged.swap("a", b"late", version) is None
    assert generation(aged, "a") not in ("", before)
    assert aged.read("b").data == b"copy"  # type: ignore[union-attr]
    assert not aged.remembers(10)
    assert aged.swap("c", b"new", None) is not None


OLD_RELEASE_SCHEMA = """
CREATE TABLE cells (name TEXT PRIMARY KEY, data BLOB NOT NULL, version TEXT NOT NULL);
CREATE TABLE store (one INTEGER PRIMARY KEY CHECK (one = 1), identity TEXT NOT NULL, born REAL NOT NULL);
INSERT INTO store VALUES (1, 'sqlite:0123456789abcdef0123456789abcdef', 5.0);
INSERT INTO cells VALUES ('a', 'earlier', 'v1');
PRAGMA user_version = 7;
"""
"""A file as release 0.1.0 creates it, with a `user_version` set by the application."""


def test_file_can_be_shared_with_an_older_release(path: Path, register: Register) -> None:
    path.parent.mkdir()
    edit(path, OLD_RELEASE_SCHEMA)
    with contextlib.closing(sqlite3.connect(path, isolation_level=None)) as old_release:
        cell = register.read("a")
        assert cell is not None
        assert (cell.data, register.identity()) == (b"earlier", "sqlite:0123456789abcdef0123456789abcdef")
        assert not register.remembers(10)
        # The exact statements of the older release.
        old_release.execute("INSERT OR IGNORE INTO store VALUES (1, ?, ?)", ("sqlite:x", 1.0))
        assert old_release.execute(
            "INSERT OR IGNORE INTO cells VALUES (?, ?, ?) RETURNING 1", ("b", b"", "v2")
        ).fetchone()
        update = "UPDATE cells SET data = ?, version = ? WHERE name = ? AND CAST(version AS BLOB) = ? RETURNING 1"
        assert old_release.execute(update, (b"theirs", "v3", "a", b"v1")).fetchone()
        assert register.swap("a", b"ours", cell.version) is None
        cell = register.read("a")
        assert cell is not None
        assert register.swap("a", b"ours", cell.version) is not None
        assert not old_release.execute(update, (b"theirs", "v4", "a", b"v3")).fetchone()


def test_concurrent_clients_agree_on_the_generation_of_a_copy(aged: Register, path: Path) -> None:
    url = f"sqlite:///{copy(path, path.with_name('copy.db'))}"
    barrier = threading.Barrier(8)

    def identify(_number: int) -> tuple[str, str]:
        with contextlib.closing(open_register(url)) as register:
            barrier.wait()
            return generation(register, "a"), register.identity()

    with ThreadPoolExecutor(8) as pool:
        assert len(set(pool.map(identify, range(8)))) == 1


def test_non_database_file_is_reported_and_left_intact(path: Path, register: Register) -> None:
    path.parent.mkdir()
    path.write_bytes(b"Dear diary, " * 100)
    with pytest.raises(StoreUnavailable, match=str(path)):
        register.read("a")
    assert path.read_bytes() == b"Dear diary, " * 100


def test_corrupt_file_is_a_permanent_error_until_moved_away(path: Path, register: Register) -> None:
    register.read("a")
    register.close()  # type: ignore[attr-defined]
    os.truncate(path, 5000)
    with pytest.raises(StoreUnavailable, match=r"malformed.*backup") as caught:
        register.read("a")
    assert caught.value.permanent
    path.rename(path.with_suffix(".old"))
    assert register.swap("a", b"", None) is not None


@pytest.mark.parametrize(
    ("schema", "error"),
    [
        ("CREATE TABLE cells (id INTEGER PRIMARY KEY, owner TEXT)", "no such column: name"),
        ("CREATE TABLE cells (name TEXT, data BLOB, version TEXT)", "ON CONFLICT clause"),
        ("CREATE TABLE cells (name INTEGER PRIMARY KEY, data BLOB, version TEXT)", "mismatch.*another application"),
        (
            "CREATE TABLE cells (name TEXT PRIMARY KEY, data BLOB CHECK (length(data) < 3), version TEXT)",
            "CHECK .*another application",
        ),
        (
            "CREATE TABLE cells (name TEXT PRIMARY KEY, data BLOB, version TEXT);"
            "CREATE TRIGGER mine BEFORE INSERT ON cells BEGIN SELECT raise(ABORT, 'hands off'); END",
            "hands off.*another application",
        ),
    ],
)
def test_conflicting_table_is_a_permanent_error(path: Path, schema: str, error: str) -> None:
    path.parent.mkdir()
    edit(path, schema)
    with pytest.raises(StoreUnavailable, match=f"{path}.*{error}") as caught:
        Lock("nightly", store=f"sqlite:///{path}").acquire()
    assert caught.value.permanent


def test_path_through_a_regular_file_is_reported(tmp_path: Path) -> None:
    (tmp_path / "file").write_text("")
    with pytest.raises(StoreUnavailable, match="file"):
        open_register(f"sqlite:///{tmp_path}/file/store.db").read("a")


def test_locked_file_is_unavailable_until_unlocked(path: Path, register: Register, monkeypatch) -> None:
    monkeypatch.setattr("election.stores.sqlite.register.BUSY_TIMEOUT_SECONDS", 0.1)
    register.read("a")
    with contextlib.closing(sqlite3.connect(path, isolation_level=None)) as other:
        other.execute("BEGIN EXCLUSIVE")
        with pytest.raises(StoreUnavailable, match=r"locked.*transaction"):
            register.swap("a", b"", None)
    assert register.swap("a", b"", None) is not None


def test_commits_are_fully_synced(register: Register) -> None:
    with register._open() as db:  # type: ignore[attr-defined]
        for pragma, expected in (("synchronous", 2), ("fullfsync", 1), ("checkpoint_fullfsync", 1)):
            assert db.execute(f"PRAGMA {pragma}").fetchone() == (expected,)


LEADER_SCRIPT = """
import sys, time
from election import Candidate, LeasePolicy, open_register

with Candidate(open_register(sys.argv[1]), "nightly", LeasePolicy(ttl=0.3)).campaign(timeout=60):
    time.sleep(0.2)
"""


@pytest.mark.parametrize("file_exists", [False, True])
def test_handover_by_an_older_release_is_honoured_except_in_a_copy(path: Path, tmp_path: Path, file_exists) -> None:
    url, long_lease = f"sqlite:///{path}", LeasePolicy(ttl=600.0)
    with contextlib.closing(open_register(url)) as register:
        if file_exists:
            register.identity()
        run_released(RELEASED[0], LEADER_SCRIPT, url, folder=tmp_path)
        with contextlib.closing(open_register(f"sqlite:///{copy(path, tmp_path / 'copy.db')}")) as other:
            assert Candidate(other, "nightly", long_lease).attempt() is None
        with Candidate(register, "nightly", long_lease).campaign(timeout=SOON) as term:
            assert term.valid
