"""`FenceGuard` with SQL tables and with lock files."""

import os
import pickle
import re
import sqlite3
from collections.abc import Iterator
from pathlib import Path
from typing import Any
from urllib.parse import unquote

import pytest

from election import BadPolicy, ElectionError, FenceGuard, StaleFence
from election.errors import BadRecord
from election.testing import FakeClock


@pytest.fixture
def db(tmp_path: Path) -> Iterator[sqlite3.Connection]:
    connection = sqlite3.connect(tmp_path / "effects.db", timeout=0)
    connection.execute("CREATE TABLE effects (fence INTEGER)")
    FenceGuard("pork").prepare(connection)
    yield connection
    connection.close()


def effects(db: sqlite3.Connection) -> list[int]:
    return [fence for (fence,) in db.execute("SELECT fence FROM effects")]


def effect(db: sqlite3.Connection, fence: int) -> None:
    with db:
        FenceGuard("pork").check(db, fence)
        db.execute("INSERT INTO effects VALUES (?)", (fence,))


def as_dictionary(cursor: sqlite3.Cursor, row: tuple[Any, ...]) -> dict[str, Any]:
    return {column[0]: value for column, value in zip(cursor.description, row, strict=True)}


@pytest.mark.parametrize("row_factory", [as_dictionary, sqlite3.Row])
def test_rows_need_not_be_tuples(db: sqlite3.Connection, row_factory: Any) -> None:
    db.row_factory = row_factory
    effect(db, 8)
    FenceGuard("pork").prepare(db)
    with pytest.raises(StaleFence, match=r"\b7\b.*\b8\b"):
        effect(db, 7)


def test_check_rejects_only_smaller_fences(db: sqlite3.Connection) -> None:
    for fence in (3, 3, 7):
        effect(db, fence)
    with pytest.raises(StaleFence, match=r"pork: .*6.*7") as caught:
        effect(db, 6)
    assert (caught.value.name, caught.value.fence, caught.value.largest) == ("pork", 6, 7)
    assert effects(db) == [3, 3, 7]


def test_rollback_discards_the_fence(db: sqlite3.Connection) -> None:
    FenceGuard("pork").check(db, 9)
    db.rollback()
    effect(db, 3)
    assert effects(db) == [3]


def test_later_leader_waits_for_an_open_transaction(db: sqlite3.Connection, tmp_path: Path) -> None:
    other = sqlite3.connect(tmp_path / "effects.db", timeout=0)
    FenceGuard("pork").check(db, 3)
    with pytest.raises(sqlite3.OperationalError, match="locked"):
        FenceGuard("pork").check(other, 4)
    db.commit()
    other.rollback()
    effect(other, 4)
    with pytest.raises(StaleFence):
        effect(db, 3)
    other.close()


def test_guard_names_are_independent(db: sqlite3.Connection) -> None:
    beef = FenceGuard("beef")
    beef.prepare(db)
    effect(db, 9)
    beef.check(db, 2)


def test_prepare_is_idempotent(db: sqlite3.Connection) -> None:
    effect(db, 9)
    FenceGuard("pork").prepare(db)
    with pytest.raises(StaleFence):
        effect(db, 8)


class Busy:
    """A connection whose first statements fail with "database is locked"."""

    def __init__(self, db: sqlite3.Connection, failures: int) -> None:
        self._db, self.failures, self.rollbacks = db, failures, 0

    def cursor(self) -> sqlite3.Cursor:
        if self.failures:
            self.failures -= 1
            raise sqlite3.OperationalError("database is locked")
        return self._db.cursor()

    def commit(self) -> None:
        self._db.commit()

    def rollback(self) -> None:
        self.rollbacks += 1
        self._db.rollback()


@pytest.mark.parametrize("failures", [1, 3])
def test_prepare_retries_while_the_database_is_busy(db: sqlite3.Connection, failures: int) -> None:
    busy, clock = Busy(db, failures), FakeClock(0.0)
    guard = FenceGuard("beef", paramstyle="qmark")
    guard.prepare(busy, clock=clock)
    assert busy.rollbacks == failures
    assert 0 < clock.now() < 0.5
    guard.check(db, 3)


def test_prepare_raises_the_driver_error_after_four_attempts(db: sqlite3.Connection) -> None:
    busy = Busy(db, 100)
    with pytest.raises(sqlite3.OperationalError, match="locked"):
        FenceGuard("beef", paramstyle="qmark").prepare(busy, clock=FakeClock())
    assert busy.rollbacks == 4


def test_prepare_does_not_retry_an_unknown_paramstyle(db: sqlite3.Connection) -> None:
    busy = Busy(db, 0)
    with pytest.raises(BadPolicy, match="paramstyle of Busy"):
        FenceGuard("beef").prepare(busy, clock=FakeClock())
    assert busy.rollbacks == 1


def test_autocommit_connection_is_rejected(tmp_path: Path) -> None:
    connection = sqlite3.connect(tmp_path / "effects.db", isolation_level=None)
    FenceGuard("pork").prepare(connection)
    with pytest.raises(BadPolicy, match="share a transaction"):
        FenceGuard("pork").check(connection, 3)
    connection.execute("BEGIN")
    FenceGuard("pork").check(connection, 3)
    connection.rollback()
    connection.close()


def test_check_without_prepare_raises(db: sqlite3.Connection) -> None:
    with pytest.raises(BadPolicy, match=r"'beef'.*prepare"):
        FenceGuard("beef").check(db, 3)


class Driver:
    """A connection and cursor that translate another paramstyle to sqlite3's."""

    def __init__(self, db: sqlite3.Connection, pattern: str, mark: str) -> None:
        self._db, self._pattern, self._mark, self.seen = db, pattern, mark, ""

    def cursor(self) -> "Driver":
        return self

    def execute(self, statement: str, parameters: Any) -> None:
        self.seen = statement
        self._cursor = self._db.execute(re.sub(self._pattern, self._mark, statement), parameters)

    def __getattr__(self, name: str) -> Any:
        return getattr(self._cursor if name in ("fetchone", "rowcount") else self._db, name)

    def close(self) -> None:
        pass


@pytest.mark.parametrize(
    ("style", "pattern", "mark", "seen"),
    [
        ("qmark", r"\?", "?", "fence = ?"),
        ("format", r"%s", "?", "fence = %s"),
        ("numeric", r":\d", "?", "fence = :1"),
        ("named", ":", ":", "fence = :fence"),
        ("pyformat", r"%\((\w+)\)s", r":\1", "fence = %(fence)s"),
    ],
)
def test_every_pep_249_paramstyle_is_supported(
    db: sqlite3.Connection, style: str, pattern: str, mark: str, seen: str
) -> None:
    driver, guard = Driver(db, pattern, mark), FenceGuard("beef", table="main.fences", paramstyle=style)
    guard.prepare(driver)
    guard.check(driver, 7)
    assert seen in driver.seen
    with pytest.raises(StaleFence, match="fence 7"):
        guard.check(driver, 6)


def test_paramstyle_is_detected_from_a_parent_package(db: sqlite3.Connection, monkeypatch: pytest.MonkeyPatch) -> None:
    driver = Driver(db, r"%s", "?")
    with pytest.raises(BadPolicy, match="paramstyle of Driver"):
        FenceGuard("pork").check(driver, 7)
    monkeypatch.setattr("tests.paramstyle", "format", raising=False)
    FenceGuard("pork").check(driver, 7)


def test_locked_rejects_only_smaller_fences(tmp_path: Path) -> None:
    entered, guard = [], FenceGuard("pork / monthly")
    for fence in (3, 3, 2**63 - 1):
        with guard.locked(tmp_path, fence):
            entered.append(fence)
    with pytest.raises(StaleFence, match="fence 6"), guard.locked(tmp_path, 6):
        entered.append(6)
    assert entered == [3, 3, 2**63 - 1]
    assert [file.name for file in tmp_path.iterdir()] == ["pork%20%2F%20monthly.fence"]


def test_exception_releases_the_file_lock_and_keeps_the_fence(tmp_path: Path) -> None:
    with pytest.raises(ZeroDivisionError), FenceGuard("pork").locked(tmp_path, 3):
        raise ZeroDivisionError
    with FenceGuard("pork").locked(tmp_path, 3):
        pass
    with pytest.raises(StaleFence), FenceGuard("pork").locked(tmp_path, 2):
        pass


@pytest.mark.parametrize("names", [("ledger", "Ledger"), ("Ledger", "ledger")])
def test_names_differing_in_case_get_separate_files_on_macos(
    names: tuple[str, str], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    open_unpatched, stat_unpatched = os.open, os.stat

    def found(path: Any) -> Any:
        matches = (file for file in tmp_path.iterdir() if str(file).lower() == str(path).lower())
        return next(matches, path)

    monkeypatch.setattr(os, "open", lambda path, *how: open_unpatched(found(path), *how))
    monkeypatch.setattr(os, "stat", lambda path, **how: stat_unpatched(found(path), **how))
    for _ in range(2):
        for fence, name in enumerate(names):
            with FenceGuard(name).locked(tmp_path, 9 - fence):
                pass
    monkeypatch.undo()
    first, second = sorted(tmp_path.iterdir(), key=lambda file: file.read_bytes(), reverse=True)
    assert first.name == f"{names[0]}.fence"
    assert unquote(second.name) == f"{names[1]}.fence"


@pytest.mark.parametrize("content", [b"7\n", b"x" * 21, b"00000000000000000007\n8", b"00000000000000000007"])
def test_corrupt_fence_file_raises_and_is_left_untouched(tmp_path: Path, content: bytes) -> None:
    (tmp_path / "pork.fence").write_bytes(content)
    with pytest.raises(BadRecord, match=re.escape("pork.fence")), FenceGuard("pork").locked(tmp_path, 9):
        pass
    assert (tmp_path / "pork.fence").read_bytes() == content


@pytest.mark.parametrize("fence", [None, True, -1, 1.5, "7", 2**63])
def test_invalid_fence_is_rejected(db: sqlite3.Connection, tmp_path: Path, fence: Any) -> None:
    with pytest.raises(BadPolicy, match=re.escape(f"not {fence!r}")):
        FenceGuard("pork").check(db, fence)
    with pytest.raises(BadPolicy, match=re.escape(f"not {fence!r}")), FenceGuard("pork").locked(tmp_path, fence):
        pass
    assert not list(tmp_path.glob("*.fence"))


def test_invalid_guard_arguments_are_rejected() -> None:
    with pytest.raises(BadPolicy, match="name"):
        FenceGuard("")
    with pytest.raises(BadPolicy, match="fences; DROP"):
        FenceGuard("pork", table="fences; DROP TABLE pork")
    with pytest.raises(BadPolicy, match="dollar"):
        FenceGuard("pork", paramstyle="dollar")


def test_stale_fence_can_be_pickled() -> None:
    error = pickle.loads(pickle.dumps(StaleFence("pork", 6, 7)))
    assert isinstance(error, ElectionError)
    assert (str(error), error.largest) == (str(StaleFence("pork", 6, 7)), 7)
