"""Work that uses the models of Django, in a process with real connections: each program says what it has seen."""

import sys
from collections.abc import Iterator
from pathlib import Path
from urllib.parse import urlsplit

import pytest

from tests.support.processes import python, running
from tests.support.servers.postgresql import PostgreSQLServer
from tests.support.waiting import until

pytestmark = pytest.mark.one_process("django")  # which starts the server

BEGIN = """
import contextlib, gc, sys, django
from asgiref.sync import sync_to_async
from django.conf import settings
from django.db import connection, transaction
from politics import Scheduler, TokenWorker
settings.configure(DATABASES={"default": {"ENGINE": "django.db.backends." + sys.argv[1], "HOST": "127.0.0.1",
    "PORT": sys.argv[2], "USER": "postgres", "NAME": sys.argv[3], "CONN_MAX_AGE": None}})
django.setup()

def ask(query="SELECT 7"):
    with connection.cursor() as cursor:
        cursor.execute(query)
        return cursor.description and cursor.fetchone()[0]

class Reader(TokenWorker):
    group, store, announce, sticky, iteration_length = "reader", "memory://", False, True, 0.1
"""
WORK = """
class Sync(Reader):
    def perform(self, term):
        print("read", ask())
"""
ASYNC_WORK = """
class Async(Reader):
    async def perform(self, term):
        print("read", await sync_to_async(ask)())
"""
ELIGIBLE = """
class Eligible(Reader):
    sticky = False
    def eligible(self):
        return ask() == 7
    def perform(self, term):
        print("read", 7)
"""
HOOK = """
class Hook(Reader):
    sticky = False
    def on_elected(self, term):
        print("read", ask())
    def perform(self, term):
        pass
"""
LEAD = """
import asyncio, traceback
from politics import lead

class Lead:
    def process(self):
        asyncio.run(self.read())

    async def read(self):
        asyncio.get_running_loop().add_signal_handler(15, sys.exit)
        while True:
            try:
                async with lead("reader", store="memory://"):
                    print("read", await sync_to_async(ask)())
            except Exception:
                traceback.print_exc()

Reader.__subclasses__ = lambda: [Lead]
"""
START = """
import threading, time
from election import ask_to_resign, open_register
from politics import run_while_leading

class Start:
    def process(self):
        threading.Thread(target=self.hand_over, daemon=True).start()
        run_while_leading("reader", lambda: print("read", ask()), lambda: None, store="memory://")

    def hand_over(self):
        while True:
            ask_to_resign(open_register("memory://"), "reader")
            time.sleep(0.1)

Reader.__subclasses__ = lambda: [Start]
"""
FEED = """
import itertools, signal
from politics import feed, items

class Feeder:
    def process(self):
        signal.signal(signal.SIGTERM, lambda *_: sys.exit())
        reduce = lambda result: ask()
        with feed("reader", itertools.count(), reduce=reduce, store="memory://", progress=False) as offered:
            for _ in (asked := items(offered)):
                with asked:
                    asked.done(ask())
                    print("read 7")

Reader.__subclasses__ = lambda: [Feeder]
"""


@pytest.fixture(scope="module")
def server() -> Iterator[PostgreSQLServer]:
    """A server of this module, which may be restarted."""
    with PostgreSQLServer() as server:
        yield server


def place(server: PostgreSQLServer) -> tuple[str, str, str]:
    """Return what a program has to know of a server."""
    return "postgresql", str(urlsplit(server.url).port), "postgres"


@pytest.mark.parametrize(
    "worker",
    [WORK, ASYNC_WORK, ELIGIBLE, HOOK, LEAD, START, FEED],
    ids=["work", "async", "eligible", "hook", "lead", "run_while_leading", "feed"],
)
def test_work_goes_on_after_a_restart_of_the_database(server: PostgreSQLServer, worker: str) -> None:
    """Django replaces a broken connection between two requests, and a worker has none."""
    with python(f"{BEGIN}{worker}Reader.__subclasses__()[0]().process()", *place(server)) as process:
        process.line("read 7")
        server.stop()
        process.line("OperationalError")
        server.start()
        seen = len(process.lines)
        until(lambda: "read 7" in process.lines[seen:], "work after the restart")
        assert process.stop() == 0


def test_no_work_begins_with_a_connection_that_broke_before(server: PostgreSQLServer) -> None:
    """While nobody used it: the work of a night would fail, and be done only in the next one."""
    program = """
from politics.jobs import Jobs, JobWorker
jobs = Jobs(f"postgresql://postgres@127.0.0.1:{sys.argv[2]}/postgres")
read = jobs.task(retries=0, name="read")(ask)

@jobs.task(retries=0)
async def read_async(query):
    return await sync_to_async(ask)(query)

with JobWorker(jobs, concurrency=1):
    for task in (read, read_async):
        process = task.later("SELECT pg_backend_pid()").result()
        ask(f"SELECT pg_terminate_backend({process}, 60000)")
        print("read", task.later("SELECT 7").result())
"""
    with python(BEGIN + program, *place(server)) as process:
        status, said = process.result()
    assert (status, said.count("read 7")) == (0, 2), said


def test_jobs_leave_no_connections_behind(server: PostgreSQLServer) -> None:
    """Each runs in a thread of its own, so nobody else could use them: a server has a hundred."""
    program = """
gc.disable()  # which may close some of them, at some time
jobs = Scheduler("shop", store="memory://")

@jobs.every(0.1)
def count(term):
    print("connections:", ask("SELECT count(*) FROM pg_stat_activity WHERE backend_type = 'client backend'"))

jobs.run()
"""
    with python(BEGIN + program, *place(server)) as process:
        until(lambda: len(process.lines) > 5, "some runs")
        seen = len(process.lines)
        until(lambda: "connections: 1" in process.lines[seen:], "a run that is alone")
        assert process.stop() == 0


def test_a_worker_that_has_stopped_leaves_no_connections_behind(server: PostgreSQLServer, tmp_path: Path) -> None:
    """In a program that goes on, or a test, whose database cannot be dropped while somebody uses it."""
    program = """
import psycopg
from politics.jobs import Jobs, JobWorker
gc.disable()

class Last(Reader):
    def perform(self, term):
        self.stop()
    def on_lost(self, term):
        ask()

Last().process()
jobs = Jobs(sys.argv[4])
read = jobs.task(name="read")(ask)
with JobWorker(jobs, concurrency=1):
    read.later("SELECT 7").result()
print("open:", [each for each in gc.get_objects() if isinstance(each, psycopg.Connection) and not each.closed])
"""
    with python(BEGIN + program, *place(server), f"sqlite:///{tmp_path}/jobs.db") as process:
        assert process.line("open:") == "open: []"


@pytest.mark.parametrize("database", [":memory:", "sales.db"])
def test_what_is_between_slots_is_not_lost(tmp_path: Path, database: str) -> None:
    """Neither a database in memory, as tests have it, nor a transaction that a hook has begun."""
    program = """
class Writer(Reader):
    def on_elected(self, term):
        self.transaction = contextlib.nullcontext() if ":memory:" in sys.argv else transaction.atomic()
        self.transaction.__enter__()
        ask("CREATE TABLE sales (slot)")

    def perform(self, term):
        ask(f"INSERT INTO sales VALUES ({term.iteration})")
        if ask("SELECT count(*) FROM sales") == 3:
            self.stop()

    def on_lost(self, term):
        self.transaction.__exit__(None, None, None)
        print("sales:", ask("SELECT count(*) FROM sales"))

Writer().process()
"""
    name = database if database == ":memory:" else f"{tmp_path}/{database}"
    with python(BEGIN + program, "sqlite3", "", name) as process:
        assert process.line("sales:") == "sales: 3"


MODEL = "from django.contrib.auth.models import User\n"
REMINDERS = """
from politics import TokenWorker
class Reminders(TokenWorker):
    group = "reminders"
    store = "memory://django"
    def perform(self, term):
"""


@pytest.mark.parametrize("program", [f"{MODEL}{REMINDERS}", f"{REMINDERS}        {MODEL}"], ids=["top", "work"])
def test_a_command_sets_django_up(tmp_path: Path, program: str) -> None:
    """As `manage.py` does, whether the program imports a model at its top or in its work."""
    (tmp_path / "shop_settings.py").write_text(
        "INSTALLED_APPS = ['django.contrib.auth', 'django.contrib.contenttypes']"
    )
    (tmp_path / "shop.py").write_text(f"{program}        print('reminding', User.__name__, flush=True)\n")
    env = {"DJANGO_SETTINGS_MODULE": "shop_settings"}
    with running(sys.executable, "-m", "politics", "run", f"{tmp_path}/shop.py:Reminders", env=env) as process:
        process.line("reminding User")


def test_a_command_works_without_the_django_that_the_environment_names(tmp_path: Path) -> None:
    """The variable may be left over from another program."""
    (tmp_path / "shop.py").write_text(f"{REMINDERS}        print('reminding', flush=True)\n")
    env = {"DJANGO_SETTINGS_MODULE": "no_such_settings"}
    with running(sys.executable, "-m", "politics", "run", f"{tmp_path}/shop.py:Reminders", env=env) as process:
        process.line("Django is not set up: ModuleNotFoundError: No module named 'no_such_settings'")
        process.line("reminding")
