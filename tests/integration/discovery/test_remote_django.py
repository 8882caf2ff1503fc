"""Served objects that use Django's ORM, in subprocesses with a real database."""

import sys
from concurrent.futures import ThreadPoolExecutor
from urllib.parse import urlsplit

import pytest

from discovery.errors import RemoteError
from discovery.remote import Client
from tests.support.processes import ROOT, python, run
from tests.support.servers.postgresql import PostgreSQLServer
from tests.support.waiting import DEADLINE

pytestmark = [pytest.mark.nightly, pytest.mark.xdist_group("served django")]  # starts the server

PROVIDER = """
import sys, threading, django
from asgiref.sync import sync_to_async
from django.conf import settings
from django.db import Error, connection, transaction
from discovery import Server
settings.configure(DATABASES={"default": {"ENGINE": "django.db.backends.postgresql", "HOST": "127.0.0.1",
    "PORT": sys.argv[1], "USER": "postgres", "NAME": "postgres"}})
django.setup()

class Database:
    def plain(self, query):
        with connection.cursor() as cursor:
            cursor.execute(query)
            return cursor.description and cursor.fetchone()[0]

    async def coroutine(self, query):
        return await sync_to_async(self.plain)(query)

    async def async_generator(self, query):
        yield await self.coroutine(query)

    async def forgiving(self, query):
        try:
            return await self.coroutine(query)
        except Error:
            return None

    def begin_atomic(self):
        transaction.atomic().__enter__()

    def begin_manually(self):
        transaction.set_autocommit(False)

    def begin_in_sql(self):
        self.plain("BEGIN")

    def was_closed(self):
        return connection.connection is None or connection.closed_in_transaction

    async def hold_query_thread(self):
        await sync_to_async(lambda: print("holding", flush=True) or threading.Event().wait())()

    async def ping(self):
        return "pong"

print(Server("127.0.0.1").serve(Database()), flush=True)
threading.Event().wait()
"""


@pytest.fixture(scope="module")
def server():
    with PostgreSQLServer() as server:
        yield server


@pytest.fixture
def provider(server):
    with python(PROVIDER, str(urlsplit(server.url).port)) as process:
        yield process


@pytest.fixture
def database(provider):
    client = Client(timeout=DEADLINE)
    yield client.proxy(provider.line("remote://"))
    client.close()


@pytest.mark.parametrize("method", ["plain", "coroutine", "async_generator"])
def test_only_the_first_call_after_a_restart_fails(server, database, method):
    def ask():
        result = getattr(database, method)("SELECT 7")
        if method == "async_generator":
            (result,) = result
        return result

    assert ask() == 7
    server.stop()
    server.start()
    with pytest.raises(RemoteError, match="OperationalError"):
        ask()
    assert ask() == 7


def test_method_that_catches_the_error_recovers_too(database):
    assert database.forgiving("SELECT pg_terminate_backend(pg_backend_pid())") is None
    assert database.forgiving("SELECT 7") == 7


@pytest.mark.parametrize("method", ["plain", "coroutine"])
def test_healthy_connection_keeps_its_session_after_an_error(database, method):
    ask = getattr(database, method)
    ask("CREATE TEMPORARY TABLE basket AS SELECT 7")
    with pytest.raises(RemoteError, match="ProgrammingError"):
        ask("SELECT * FROM missing")
    assert ask("SELECT * FROM basket") == 7


@pytest.mark.parametrize("begin", ["begin_atomic", "begin_manually", "begin_in_sql"])
def test_failed_transaction_is_left_to_the_service(database, begin):
    getattr(database, begin)()
    with pytest.raises(RemoteError, match="ProgrammingError"):
        database.plain("SELECT * FROM missing")
    assert not database.was_closed()


def test_async_method_does_not_wait_for_the_query_of_another(provider, database):
    with ThreadPoolExecutor() as threads:
        threads.submit(database.hold_query_thread)
        try:
            provider.line("holding")
            assert database.ping() == "pong"
        finally:
            provider.kill()


def test_provider_does_not_import_django():
    program = """
import sys
from discovery import Server, connect
class Clock:
    async def now(self):
        return 7
clock = connect(Server("127.0.0.1").serve(Clock()))
print(clock.now(), clock.now(), sorted({"django", "asgiref", "politics"} & set(sys.modules)))
"""
    assert run(sys.executable, "-c", program, cwd=ROOT).strip() == "7 7 []"
