"""Served objects that use Django's ORM, in subprocesses with a real database."""

import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from urllib.parse import urlsplit

import pytest

from discovery.errors import RemoteError
from discovery.remote import Client
from tests.support.processes import ROOT, python, run
from tests.support.servers.postgresql import PostgreSQLServer
from tests.support.waiting import DEADLINE, until

pytestmark = [pytest.mark.nightly, pytest.mark.xdist_group("served django")]  # starts the server

PROVIDER = """
import asyncio, sys, threading, django
from asgiref.sync import SyncToAsync, async_to_sync, sync_to_async
from django.conf import settings
from django.db import Error, connection, connections, transaction
from discovery import Registry, Server
unpooled = {"ENGINE": "django.db.backends.postgresql", "HOST": "127.0.0.1", "PORT": sys.argv[1], "USER": "postgres",
    "NAME": "postgres"}
pooled = unpooled | {"OPTIONS": {"pool": {"min_size": 1}}}
settings.configure(DATABASES={"default": unpooled, "pooled": pooled})
django.setup()

class Database:
    def plain(self, query, alias="default"):
        with connections[alias].cursor() as cursor:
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

    def begin_atomic(self, alias="default"):
        transaction.atomic(alias).__enter__()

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

    async def count_to(self, limit):
        for number in range(limit):
            yield number

    async def backlog(self):
        return len(asyncio.all_tasks()) + SyncToAsync.single_thread_executor._work_queue.qsize()

    def executor_threads(self):
        return [thread.name for thread in threading.enumerate() if "Executor" in thread.name]

    def start_checking(self, alias):
        self.registry = Registry("shop", store="memory://", interfaces=["127.0.0.1"])
        self.checked_backend = None
        def check():
            self.checked_backend = self.plain("SELECT pg_backend_pid()", alias)
        self.registry.register("Api", url="http://192.0.2.1", check=check, check_interval=0.05, check_timeout=60)

    def healthy_backend(self):
        return self.checked_backend if self.registry.services() else None

    def stop_checking(self):
        self.registry.close()

    def keep_connection(self):
        self.kept = connections["default"]
        self.kept.ensure_connection()
        self.keeper = threading.current_thread()

    def is_kept_connection_open(self):
        self.keeper.join()
        return self.kept.connection is not None

def serve():
    print(Server("127.0.0.1").serve(Database()), flush=True)

async def serve_in_loop():
    serve()
    await asyncio.Event().wait()

if sys.argv[2] == "async_to_sync":
    async_to_sync(serve_in_loop)()
else:
    serve()
    threading.Event().wait()
"""


@pytest.fixture(scope="module")
def server():
    with PostgreSQLServer() as server:
        yield server


@pytest.fixture
def started_by():
    return "plain code"


@pytest.fixture
def provider(server, started_by):
    with python(PROVIDER, str(urlsplit(server.url).port), started_by) as process:
        yield process


@pytest.fixture
def url(provider):
    return provider.line("remote://")


@contextmanager
def connected(url):
    with closing(Client(timeout=DEADLINE)) as client:
        yield client.proxy(url)


@pytest.fixture
def database(url):
    with connected(url) as database:
        yield database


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


@pytest.mark.parametrize("started_by", ["plain code", "async_to_sync"])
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


@pytest.mark.parametrize("started_by", ["plain code", "async_to_sync"])
def test_async_method_without_queries_starts_no_thread(database):
    """Once asgiref's thread has started, `sync_to_async` hangs in a forked child."""
    before = database.executor_threads()
    assert database.ping() == "pong"
    assert list(database.count_to(3)) == [0, 1, 2]
    assert database.executor_threads() == before


def test_nothing_piles_up_while_the_query_thread_is_busy(provider, database):
    with ThreadPoolExecutor() as threads:
        threads.submit(database.hold_query_thread)
        try:
            provider.line("holding")
            database.ping()
            before = database.backlog()
            for _ in database.count_to(20):
                database.ping()
            assert database.backlog() <= before + 1  # the stream may still be closing
        finally:
            provider.kill()


def test_pooled_connection_passes_to_the_next_client(url):
    backends = set()
    for _ in range(3):
        with connected(url) as database:
            backends.add(database.plain("SELECT pg_backend_pid()", "pooled"))
    assert len(backends) == 1


def test_pooled_connection_is_returned_with_its_transaction_rolled_back(url):
    with connected(url) as database:
        database.begin_atomic("pooled")
        database.plain("CREATE TABLE unfinished AS SELECT 7", "pooled")
    with connected(url) as database:
        assert database.plain("SELECT to_regclass('unfinished')", "pooled") is None


def test_unpooled_connection_is_not_closed_when_its_client_leaves(url):
    with connected(url) as database:
        database.keep_connection()
    with connected(url) as database:
        assert database.is_kept_connection_open()


@pytest.mark.parametrize("alias", ["default", "pooled"])
def test_check_function_recovers_from_a_restart(server, database, alias):
    database.start_checking(alias)
    before = until(database.healthy_backend)
    server.stop()
    server.start()
    until(lambda: database.healthy_backend() not in (None, before))


def test_check_function_returns_its_pooled_connection(database):
    database.start_checking("pooled")
    backend = until(database.healthy_backend)
    database.stop_checking()
    assert database.plain("SELECT pg_backend_pid()", "pooled") == backend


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
