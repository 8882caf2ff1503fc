"""A permanently unusable store fails at start-up with a clear error."""

import contextlib
import os
import pwd
import sqlite3
import sys
import tempfile
from collections.abc import Callable
from pathlib import Path

import pytest

from election import Candidate, LeasePolicy, NotElected, open_register
from election.errors import StoreUnusable
from politics import TokenWorker
from tests.support import warm
from tests.support.commands import politics

WORKER = """
from politics import TokenWorker
class Mailer(TokenWorker):
    group, announce = "mailer", False
    def perform(self, term):
        term.lost.wait()
"""
AS_NOBODY = """
import contextlib, os, sys
from election.errors import StoreUnusable
from politics import TokenWorker

def process(path):
    TokenWorker(group="mailer", store=f"sqlite:///{path}", announce=False).process(print)

# The other user may be unable to read the checkout. A first failure, on a directory, imports all that a failure needs.
with contextlib.suppress(StoreUnusable):
    process(os.path.dirname(sys.argv[1]))
os.setgid(65534)
os.setuid(65534)
process(sys.argv[1])
"""


def directory_at_path(path: Path) -> None:
    path.mkdir()


def file_as_parent(path: Path) -> None:
    path.parent.rmdir()
    path.parent.write_text("no folder")


def no_database(path: Path) -> None:
    path.write_text("This is a letter to Alice, and not a database of any kind.\n" * 20)


def utf_16_database(path: Path) -> None:
    with contextlib.closing(sqlite3.connect(path)) as db:
        db.execute("PRAGMA encoding = 'UTF-16'")
        db.execute("CREATE TABLE letters (text)")


every_defect = pytest.mark.parametrize(
    ("spoil", "why"),
    [
        (directory_at_path, "unable to open database file"),
        (file_as_parent, "(File exists|Not a directory)"),
        (no_database, "file is not a database"),
        (utf_16_database, "UTF-16"),
    ],
)


@every_defect
def test_worker_fails_at_start_without_a_traceback(
    tmp_path: Path, spoil: Callable[[Path], None], why: str, own_log: pytest.LogCaptureFixture
) -> None:
    path = tmp_path / "folder" / "leases.db"
    path.parent.mkdir()
    spoil(path)
    worker = TokenWorker(group="mailer", store=f"sqlite:///{path}", announce=False)
    with pytest.raises(StoreUnusable, match=rf"mailer: SQLite store {path} cannot be used: .*{why}"):
        worker.process(lambda term: None)
    (logged,) = [record for record in own_log.records if record.levelname == "CRITICAL"]
    assert not logged.exc_info


@pytest.mark.parametrize("command", [("run", "mailer.py:Mailer"), ("lock", "x", "--", "true"), ("resign", "mailer")])
def test_commands_fail_without_a_traceback(tmp_path: Path, command: tuple[str, ...]) -> None:
    (tmp_path / "mailer.py").write_text(WORKER)
    (tmp_path / "leases.db").mkdir()
    name, *rest = command
    ended = politics(name, "--store", "sqlite:///leases.db", *rest, cwd=tmp_path)
    assert ended.status in (1, 69)
    assert "leases.db cannot be used: unable to open database file" in ended.said
    assert "Traceback" not in ended.said


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can switch users")
@pytest.mark.parametrize(
    ("mode", "why"), [(0o600, "Permission denied"), (0o666, "attempt to write a readonly database")]
)
def test_permission_denied_fails_at_start(mode: int, why: str) -> None:
    with tempfile.TemporaryDirectory() as folder:
        path = Path(folder) / "leases.db"
        path.touch()
        path.chmod(mode)
        path.parent.chmod(0o755)
        command = [sys.executable, "-c", AS_NOBODY, str(path)]
        ended = warm.run(command, capture_output=True, text=True, timeout=60)
    assert ended.returncode == 1
    assert f"StoreUnusable: mailer: SQLite store {path} cannot be used: " in ended.stderr
    assert why in ended.stderr
    assert "write permission" in ended.stderr


WRITE_AS_NOBODY = """
import os, sys
import election.stores.sqlite.register
from election import open_register

register = open_register(f"sqlite:///{sys.argv[1]}")
os.setgroups([])
os.setgid(65534)
os.setuid(65534)
register.swap("b", b"", None)
"""


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can switch users")
@pytest.mark.parametrize("mode", [0o660, 0o664])
def test_wal_file_of_another_group_names_the_remedy(mode: int) -> None:
    with tempfile.TemporaryDirectory() as folder:
        path = Path(folder) / "leases.db"
        path.touch()
        path.chmod(mode)
        path.parent.chmod(0o777)
        with contextlib.closing(open_register(f"sqlite:///{path}")) as register:
            register.read("a")  # creates the -wal and -shm files, with this user's group
            os.chown(path, 0, 65534)
            command = [sys.executable, "-c", WRITE_AS_NOBODY, str(path)]
            ended = warm.run(command, capture_output=True, text=True, timeout=60)
    assert "chmod g+s" in ended.stderr


def test_permanent_error_after_a_successful_start_is_retried(tmp_path: Path) -> None:
    path = tmp_path / "leases.db"
    with contextlib.closing(open_register(f"sqlite:///{path}")) as register:
        candidate = Candidate(register, "mailer", LeasePolicy(1.0))
        candidate.attempt()
        path.unlink()
        path.mkdir()
        with pytest.raises(NotElected):
            candidate.campaign(timeout=0.2)


@pytest.mark.parametrize("command", [("status",), ("run", "mailer.py:Mailer"), ("lock", "x", "--", "true")])
def test_missing_home_directory_requires_an_explicit_store(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, command: tuple[str, ...]
) -> None:
    def unknown_user(_uid: int) -> None:
        raise KeyError

    (tmp_path / "mailer.py").write_text(WORKER)
    for variable in ("HOME", "XDG_STATE_HOME", "POLITICS_STORE"):
        monkeypatch.delenv(variable, raising=False)
    monkeypatch.setattr(pwd, "getpwuid", unknown_user)
    if command == ("status",):  # it needs no store
        assert politics(*command, cwd=tmp_path).status == 0
    for store in ("local://", "sqlite:///~/leases.db"):
        ended = politics(command[0], "--store", store, *command[1:], cwd=tmp_path)
        assert ended.status == 2
        assert "home directory" in ended.said
