"""`on=` enqueues in the transaction that writes, and in the queue's own table, whatever else the connection routes."""

import uuid

import pytest
from sqlalchemy import Update, make_url
from sqlalchemy.orm import Session

from politics.jobs import Queue
from tests.support.application_connections import Database


@pytest.fixture(params=[pytest.param(name, marks=pytest.mark.xdist_group(name)) for name in ("postgresql", "mysql")])
def database(request, server_of):
    server = server_of(request.param)
    return Database(request.param, make_url(server.url).database, server.port)


@pytest.fixture
def queue(database):
    with Queue(database.url(), uuid.uuid4().hex) as opened:
        yield opened


@pytest.mark.parametrize(
    "is_write",
    [lambda session, _: session._flushing, lambda _, clause: isinstance(clause, Update)],
    ids=["by flushing", "by clause"],
)
def test_job_shares_the_fate_of_a_routing_sessions_writes(database, queue, is_write):
    writer = database.engine()
    reader = database.engine(autocommit=True)

    class RoutingSession(Session):
        def get_bind(self, mapper=None, clause=None, **_):
            return writer if is_write(self, clause) else reader

    with RoutingSession() as session:
        queue.put("rolled back", on=session)
        queue.put_many(["rolled back"], on=session)
        assert session.get_bind() is reader
        session.rollback()
        queue.put("committed", on=session)
        session.commit()
    assert queue.claim(timeout=0).data == "committed"
    assert queue.claim(timeout=0) is None


def test_tenants_schema_does_not_apply_to_the_queue(database, queue):
    tenant = {"schema_translate_map": {None: "tenant"}}
    with database.engine().execution_options(**tenant).begin() as connection:
        queue.put(1, key="first", on=connection)
        queue.put_many([2, 3], on=connection)
        assert connection.get_execution_options() == tenant
    assert [queue.claim(timeout=0).data for _ in range(3)] == [1, 2, 3]
