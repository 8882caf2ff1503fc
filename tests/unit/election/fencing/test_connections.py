"""Which arguments a `FenceGuard` refuses. tests/contract/test_fence.py tries those that it accepts."""

import asyncio
import sqlite3
from pathlib import Path
from typing import Any
from unittest import mock

import psycopg
import pytest
from sqlalchemy import Connection, Engine, create_engine, exc, func, select
from sqlalchemy.ext.asyncio import AsyncSession, async_scoped_session, async_sessionmaker, create_async_engine
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column, sessionmaker
from sqlalchemy.pool import NullPool

from election import BadPolicy, FenceGuard, StaleFence
from election.testing import FakeClock

guard = FenceGuard("stock")


class Base(DeclarativeBase):
    pass


class Write(Base):
    __tablename__ = "writes"
    fence: Mapped[int] = mapped_column(primary_key=True)


def prepared_engine(path: Path) -> Engine:
    engine = create_engine(f"sqlite:///{path}", poolclass=NullPool)
    Base.metadata.create_all(engine)
    with engine.connect() as connection:
        guard.prepare(connection)
    return engine


@pytest.fixture
def engine(tmp_path: Path) -> Engine:
    return prepared_engine(tmp_path / "shop.db")


@pytest.mark.parametrize("routing", ["binds", "bind_mapper", "get_bind"])
def test_session_with_several_databases_is_refused_with_advice_that_works(
    engine: Engine, tmp_path: Path, routing: str
) -> None:
    default = prepared_engine(tmp_path / "default.db")

    class RoutingSession(Session):
        def get_bind(self, mapper: Any = None, **_: Any) -> Engine:
            return engine if mapper else default

    session = RoutingSession() if routing == "get_bind" else Session(default)
    if routing == "binds":
        session = Session(default, binds={Write: engine})
    if routing == "bind_mapper":
        session.bind_mapper(Write, engine)
    with session:
        with pytest.raises(BadPolicy, match="bind_arguments"):
            guard.prepare(session)
        with pytest.raises(BadPolicy, match="bind_arguments"):
            guard.check(session, 8)
        guard.check(session.connection(bind_arguments={"mapper": Write}), 8)
        session.commit()
    with Session(engine) as session, pytest.raises(StaleFence):
        guard.check(session, 7)


def test_session_that_begins_no_transaction_is_refused(engine: Engine) -> None:
    with Session(engine, autobegin=False) as session:
        guard.prepare(session)
        with pytest.raises(BadPolicy, match="transaction"):
            guard.check(session, 7)


def test_failed_prepare_keeps_the_transaction_of_a_sessions_connection(engine: Engine) -> None:
    with engine.begin() as connection, Session(connection) as session:
        connection.exec_driver_sql("INSERT INTO writes VALUES (7)")
        with pytest.raises(exc.OperationalError, match="missing"):
            FenceGuard("stock", table="missing.fences").prepare(session, clock=FakeClock())
    with Session(engine) as session:
        assert session.scalar(select(func.count(Write.fence))) == 1


def refusals(given: Any, *methods: str) -> list[str]:
    messages = []
    for method in methods:
        fence = [7] if "check" in method else []
        with pytest.raises(BadPolicy) as caught:
            asyncio.run(getattr(guard, method)(given, *fence))
        messages.append(str(caught.value))
    return messages


def test_what_only_makes_connections_is_refused(engine: Engine) -> None:
    async_engine = create_async_engine("sqlite+aiosqlite://")
    for given in engine, engine.pool, sessionmaker(engine), async_engine, async_sessionmaker(async_engine), None:
        for message in refusals(given, "check", "prepare", "acheck", "aprepare"):
            assert type(given).__name__ in message
            assert "connection or session" in message


def test_async_and_blocking_objects_are_sent_to_the_other_method(engine: Engine) -> None:
    for given in AsyncSession(), create_async_engine("sqlite+aiosqlite://").connect():
        assert all("acheck" in message for message in refusals(given, "check", "prepare"))
    with engine.connect() as connection:
        for given in Session(engine), connection, connection.connection.driver_connection:
            assert all(" check()" in message for message in refusals(given, "acheck", "aprepare"))


def test_async_scoped_session_is_refused() -> None:
    scoped = async_scoped_session(async_sessionmaker(), asyncio.current_task)
    assert all("scoped session" in message for message in refusals(scoped, "acheck", "aprepare"))


@pytest.mark.parametrize("spec", [None, Session, Connection, psycopg.Connection, sqlite3.Connection])
def test_mock_counts_as_a_db_api_connection(spec: type | None, own_log: Any) -> None:
    given = mock.MagicMock(spec=spec)
    driver = given.connection.driver_connection if hasattr(given, "connection") else given
    driver.cursor.return_value.rowcount = 1
    mocked = FenceGuard("mocked", paramstyle="format")
    mocked.prepare(given)
    mocked.check(given, 7)
    driver.commit.assert_called_once_with()
    assert driver.cursor.return_value.execute.call_args.args[1] == (7, "mocked", 7)
    assert own_log.messages == []
