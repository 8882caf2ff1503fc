"""Jobs that use Django models, in subprocesses with a real database."""

import sys
from collections.abc import Iterator
from pathlib import Path
from urllib.parse import urlsplit

import pytest

from tests.support.processes import python, running
from tests.support.servers.postgresql import PostgreSQLServer
from tests.support.waiting import until

pytestmark = [pytest.mark.nightly, pytest.mark.xdist_group("django")]  # starts the server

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
    """A database server that the tests may restart."""
    with PostgreSQLServer() as server:
        yield server


def place(server: PostgreSQLServer) -> tuple[str, str, str]:
    """Return the connection settings for a subprocess."""
    return "postgresql", str(urlsplit(server.url).port), "postgres"


@pytest.mark.parametrize(
    "worker",
    [WORK, ASYNC_WORK, ELIGIBLE, HOOK, LEAD, START, FEED],
    ids=["work", "async", "eligible", "hook", "lead", "run_while_leading", "feed"],
)
def test_job_recovers_from_a_database_restart(server: PostgreSQLServer, worker: str) -> None:
    with python(f"{BEGIN}{worker}Reader.__subclasses__()[0]().process()", *place(server)) as process:
        process.line("read 7")
        server.stop()
        process.line("OperationalError")
        server.start()
        seen = len(process.lines)
        until(lambda: "read 7" in process.lines[seen:], "work after the restart")
        assert process.stop() == 0


def test_connection_that_broke_while_idle_is_replaced(server: PostgreSQLServer) -> None:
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
        status, output = process.result()
    assert (status, output.count("read 7")) == (0, 2), output


def test_scheduled_jobs_leak_no_connections(server: PostgreSQLServer) -> None:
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


def test_stopped_worker_leaks_no_connections(server: PostgreSQLServer, tmp_path: Path) -> None:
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


POOLED = BEGIN.replace('"CONN_MAX_AGE": None', '"OPTIONS": {"pool": {"min_size": 1, "max_size": 50}}')
LOG_TO_DATABASE = """
import asyncio, logging, threading
from politics import Lock
from tests.support.waiting import until
gc.disable()
used = {}

def use_database(*_):
    ask()
    used[threading.current_thread()] = connection.connection

class Handler(logging.Handler):
    emit = use_database

log = logging.getLogger("election")
log.addHandler(Handler())
"""
ROUND = """
from politics.runtime.rounds import try_together
try_together(log.warning, "abc")
"""
BRIEF_THREADS = {
    "politics-round": ROUND,
    "election-lock": """
log.setLevel("DEBUG")
async def lock():
    async with Lock("order", store="memory://"):
        pass
asyncio.run(lock())
""",
    "election-renewer": """
from election import Candidate, LeasePolicy, open_register
def on_event(event):
    if event.kind == "renewed":
        use_database()
while not used:
    with Candidate(open_register("memory://"), "order", LeasePolicy(ttl=1), on_event=on_event).campaign() as term:
        until(lambda: used or not term.valid)
""",
    "politics-orders-source": """
from politics import feed, items
with feed("orders", map(use_database, range(3)), store="memory://", progress=False) as offered:
    for _ in (work := items(offered)):
        work.done()
""",
    "politics-logs": """
import pickle, socket
from politics.worker.isolated import logs
run, worker = socket.socketpair()
thread = threading.Thread(target=logs.receive_records, args=[worker], name="politics-logs", daemon=True)
thread.start()  # it goes on, as during a long isolated run
record = logs._encode(logging.makeLogRecord({"name": "election", "levelno": logging.ERROR}))
run.sendall(pickle.dumps(("election", logs._Origin("election", "shop.py", 1), record)))
until(lambda: used, "the record")
""",
    "any thread that logs": """
thread = threading.Thread(target=log.warning, args=["text"], name="any thread that logs")
thread.start()
thread.join()
""",
}


@pytest.mark.parametrize("thread", BRIEF_THREADS)
def test_brief_thread_returns_its_connection_to_the_pool(server: PostgreSQLServer, thread: str) -> None:
    check = """
def is_pool_full():
    stats = connection.pool.get_stats()
    return stats["pool_available"] == stats["pool_size"]

until(is_pool_full, "the return of all connections")
print("returned by", [thread.name for thread in used])
"""
    with python(POOLED + LOG_TO_DATABASE + BRIEF_THREADS[thread] + check, *place(server)) as process:
        assert thread in process.line("returned by")


def test_round_closes_connections_that_are_not_pooled(server: PostgreSQLServer) -> None:
    check = "print('closed:', [each.closed for each in used.values()])"
    with python(BEGIN + LOG_TO_DATABASE + ROUND + check, *place(server)) as process:
        assert process.line("closed:") == "closed: [True, True, True]"


def test_logging_leaves_the_application_its_pooled_connection(server: PostgreSQLServer) -> None:
    program = """
ask()
before = connection.connection
log.warning("outside a transaction")
with transaction.atomic():
    log.warning("inside one")
    ask()
print("kept:", connection.connection is before, connection.pool.get_stats()["requests_num"])
"""
    with python(POOLED + LOG_TO_DATABASE + program, *place(server)) as process:
        assert process.line("kept:") == "kept: True 1"


@pytest.mark.parametrize("database", [":memory:", "sales.db"])
def test_in_memory_database_and_open_transaction_survive_between_slots(tmp_path: Path, database: str) -> None:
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
def test_cli_sets_up_django(tmp_path: Path, program: str) -> None:
    (tmp_path / "shop_settings.py").write_text(
        "INSTALLED_APPS = ['django.contrib.auth', 'django.contrib.contenttypes']"
    )
    (tmp_path / "shop.py").write_text(f"{program}        print('reminding', User.__name__, flush=True)\n")
    env = {"DJANGO_SETTINGS_MODULE": "shop_settings"}
    with running(sys.executable, "-m", "politics", "run", f"{tmp_path}/shop.py:Reminders", env=env) as process:
        process.line("reminding User")


def test_cli_tolerates_a_stale_settings_variable(tmp_path: Path) -> None:
    (tmp_path / "shop.py").write_text(f"{REMINDERS}        print('reminding', flush=True)\n")
    env = {"DJANGO_SETTINGS_MODULE": "no_such_settings"}
    with running(sys.executable, "-m", "politics", "run", f"{tmp_path}/shop.py:Reminders", env=env) as process:
        process.line("set up Django: ModuleNotFoundError: No module named 'no_such_settings'")
        process.line("reminding")
