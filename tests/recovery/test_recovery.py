"""In each scenario the application has trouble, then its servers fail too, and then both recover."""

import contextlib
import shutil
import sys
import time

import pytest

from tests.recovery.parts import PARTS
from tests.support.processes import ROOT, running
from tests.support.servers.memcached import Memcached
from tests.support.servers.postgresql import PostgreSQLServer
from tests.support.servers.rabbitmq import RabbitMQ
from tests.support.servers.redis import RedisServer
from tests.support.waiting import DEADLINE, STEADY_TTL, until

OUTAGE_SECONDS = 2.5 * STEADY_TTL
"""Long enough for every lease to expire, and for a request to time out."""
FAILURES_IN_A_ROW = 3
"""After this many, a worker gives other workers a head start."""


class Servers:
    """The store, the job queue's database and the brokers. Each fault is a context manager."""

    def __init__(self, store, stack):
        self.redis = stack.enter_context(RedisServer())
        self.store = self.redis if store == "redis" else stack.enter_context(Memcached())
        self.database = stack.enter_context(PostgreSQLServer())
        self.rabbitmq = stack.enter_context(RabbitMQ())
        self.steady_rabbitmq = stack.enter_context(RabbitMQ())
        self.failing = {self.store, self.redis, self.database, self.rabbitmq}

    def urls(self):
        return {
            "POLITICS_STORE": self.store.url,
            "DATABASE": self.database.url.partition("?")[0],
            "REDIS_BROKER": self.redis.other_url,
            "RABBITMQ": self.rabbitmq.url,
            "STEADY_RABBITMQ": self.steady_rabbitmq.url,
        }

    @contextlib.contextmanager
    def restart_empty(self):
        """The database keeps its tables, as any database does, and loses only the jobs."""
        for server in self.failing:
            server.stop()
        shutil.rmtree(self.rabbitmq.data)
        yield
        for server in self.failing:
            server.start()
        self.database.sql("DELETE FROM politics_jobs")

    @contextlib.contextmanager
    def freeze(self):
        for server in self.failing:
            server.freeze()
        yield
        for server in self.failing:
            server.thaw()

    @contextlib.contextmanager
    def refuse_writes(self):
        """RabbitMQ has no such state for a consumer."""
        self._set_read_only(True)
        yield
        self._set_read_only(False)

    def _set_read_only(self, read_only):
        self.redis.client.config_set("min-replicas-to-write", int(read_only))
        self.database.sql(f"ALTER SYSTEM SET default_transaction_read_only = {read_only}")
        self.database.sql("SELECT pg_reload_conf()")


FAULTS = ("restart_empty", "freeze", "refuse_writes")
APPLICATIONS = ("healthy", "failing job", "raising log filter")
IN_CI = ("redis", "restart_empty", "failing job")
SCENARIOS = [
    *(("redis", fault, application) for fault in FAULTS for application in APPLICATIONS),
    *(("memcached", "restart_empty", application) for application in APPLICATIONS[1:]),
]


def wait_for_all(processes, line, times=1):
    """Wait until each part has printed `line`. Otherwise fail with the last output of those that have not."""

    def missing():
        return [name for name, process in processes.items() if process.lines.count(line) < times]

    with contextlib.suppress(AssertionError):
        until(lambda: not missing(), seconds=3 * DEADLINE)
    outputs = ["\n".join([f"--- {name}", *processes[name].lines[-25:]]) for name in missing()]
    assert not outputs, "\n".join([f"no {line!r} from {missing()}", *outputs])


@pytest.mark.timeout(900)
@pytest.mark.xdist_group("recovery")  # each scenario has over twenty processes
@pytest.mark.parametrize(
    ("store", "fault", "application"),
    [pytest.param(*scenario, marks=() if scenario == IN_CI else pytest.mark.nightly) for scenario in SCENARIOS],
)
def test_every_part_works_again(store, fault, application, tmp_path):
    def begin(phase):
        (tmp_path / "next").write_text(phase)
        (tmp_path / "next").replace(tmp_path / "phase")

    with contextlib.ExitStack() as stack:
        servers = Servers(store, stack)
        environment = servers.urls() | {
            "APPLICATION": application,
            "PHASE": str(tmp_path / "phase"),
            "PYTHONPATH": str(ROOT),
            "XDG_STATE_HOME": str(tmp_path),
        }
        begin("before")
        processes = {
            name: stack.enter_context(running(sys.executable, "-m", "tests.recovery.parts", name, env=environment))
            for name in PARTS
        }
        wait_for_all(processes, "worked before")

        begin("trouble")
        if application == "failing job":
            wait_for_all(processes, "failed", FAILURES_IN_A_ROW)

        with getattr(servers, fault)():
            begin("outage")
            time.sleep(OUTAGE_SECONDS)

        begin("after")
        wait_for_all(processes, "worked after", times=2)
