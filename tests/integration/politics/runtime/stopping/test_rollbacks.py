"""A job is stopped in the middle of a transaction on PostgreSQL. Its process lives on, and so does its connection."""

import json
import sys

import pytest

from tests.support.applications import Applications
from tests.support.commands import politics
from tests.support.processes import ROOT, run
from tests.support.servers.postgresql import PostgreSQLServer
from tests.support.waiting import DEADLINE, STEADY_TTL

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="`Applications` finds processes through /proc")

PROGRAM = ROOT / "tests" / "support" / "programs" / "interest.py"
ACCOUNTS = 300
TOOLS = ("plain", "sentry", "opentelemetry", "coverage", "gevent")


def tools(*in_every_run):
    return [pytest.param(tool, marks=[] if tool in in_every_run else [pytest.mark.nightly]) for tool in TOOLS]


@pytest.fixture(scope="module")
def server():
    with PostgreSQLServer() as server:
        yield server


class Bank:
    """The program `interest.py`, with one of `TOOLS` switched on."""

    def __init__(self, apps, server, tool):
        self.apps = apps
        self.server = server
        self.tool = tool
        self.process = None
        server.sql("DROP TABLE IF EXISTS account, paid")
        server.sql(f"CREATE TABLE account AS SELECT generate_series(1, {ACCOUNTS}) AS id, 0 AS balance")
        server.sql("CREATE TABLE paid (done bool)")

    def start(self, store, mode="run", **options):
        """Start it, and wait until it has credited some accounts."""
        runner = ["-m", "coverage", "run"] if self.tool == "coverage" else []
        database = f"host=127.0.0.1 port={self.server.port} user=postgres"
        options = {"store": store, "grace": 4, "lease_ttl": DEADLINE} | options
        self.process = self.apps.start(*runner, PROGRAM, self.tool, mode, database, json.dumps(options))
        self.apps.wait_for("notes", "credited", count=2)

    def assert_each_account_is_credited_once(self):
        self.apps.wait_for("notes", "committed")
        assert self.server.sql("SELECT balance, count(*) FROM account GROUP BY 1") == [(1, ACCOUNTS)]
        assert self.steps()[0] == "ended"  # the first run did not commit, and its clause did not report a failure
        assert self.process.poll() is None

    def assert_next_run_has_waited_for_the_thread(self):
        assert self.steps()[:3] == ["ended", "audited", "committed"]

    def steps(self):
        return [note for note in self.apps.read("notes").splitlines() if note != "credited"]


@pytest.fixture
def bank(tmp_path, server, tool):
    with Applications(tmp_path) as apps:
        yield Bank(apps, server, tool)


@pytest.mark.parametrize("tool", tools("sentry"))
def test_time_limit(bank, old_store):
    bank.start(old_store, time_limit=1)
    bank.assert_each_account_is_credited_once()
    bank.assert_next_run_has_waited_for_the_thread()


@pytest.mark.parametrize("tool", tools("gevent"))
def test_cancel(bank, old_store):
    bank.start(old_store)
    politics("cancel", "bank/pay", "--store", old_store)
    bank.assert_each_account_is_credited_once()
    bank.assert_next_run_has_waited_for_the_thread()


@pytest.mark.parametrize("tool", tools())
def test_deployment(bank, old_store):
    bank.start(old_store)
    bank.process.terminate()
    assert bank.process.wait(DEADLINE) == 0
    bank.start(old_store)
    bank.assert_each_account_is_credited_once()
    bank.assert_next_run_has_waited_for_the_thread()


@pytest.mark.parametrize("tool", tools("opentelemetry"))
def test_reload_within_the_process(bank, old_store):
    bank.start(old_store, "reload")
    (bank.apps.folder / "reload").touch()
    bank.assert_each_account_is_credited_once()
    bank.assert_next_run_has_waited_for_the_thread()


@pytest.mark.parametrize("tool", tools("plain"))
def test_cut(bank, own_memcached):
    bank.start(own_memcached.url, lease_ttl=STEADY_TTL)
    own_memcached.freeze()
    bank.apps.wait_for("notes", "ended")
    own_memcached.thaw()
    bank.assert_each_account_is_credited_once()


TWO_GREENLETS = """
from gevent import monkey; monkey.patch_all()
import contextlib, gevent, time
from election import LeadershipLost
from politics.runtime.stopping.loop_checks import Interrupter, stop_error

def rollback(name):
    time.sleep(0.01)
    print(name)

def run(name):
    def check():
        raise stop_error(check, "stopped")

    def job():
        try:
            check()
        except OSError:
            rollback(name)

    with contextlib.suppress(LeadershipLost):
        Interrupter(check).call(job)

gevent.joinall([gevent.spawn(run, name) for name in "ab"], raise_error=True)
"""


def test_greenlet_rolls_back_while_another_is_waiting_for_its_rollback(tmp_path):
    (tmp_path / "app.py").write_text(TWO_GREENLETS)
    assert sorted(run(sys.executable, "app.py", cwd=tmp_path).split()) == ["a", "b"]
