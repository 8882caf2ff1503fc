"""`examples/mongodb`, installed beside the wheel, on a real server. Only `make mongodb` runs this file."""

import contextlib
import itertools
import socket
import subprocess
import sys
from pathlib import Path

import dns.rdata
import dns.resolver
import pymongo
import pytest

import election
from election import BadStoreURL, open_register
from election.testing import RegisterContract
from tests.support.registers import read_error, wait_for_cell
from tests.support.servers.mongodb import MongoServer
from tests.support.waiting import STEADY_TTL, until

BEAT_SECONDS = 0.05
WORKER = f"""
import os, time
from politics import TokenWorker

class Mailer(TokenWorker):
    group = "mailer"
    iteration_length = 600
    sticky = True
    lease_ttl = {STEADY_TTL}
    announce = False

    def perform(self, term):
        while True:
            now = time.monotonic()
            term.check()
            with open("beats", "a") as beats:
                beats.write(f"{{now}} {{term.fence}} {{os.getpid()}}\\n")
            time.sleep({BEAT_SECONDS})
"""


@pytest.fixture(scope="module")
def server():
    with MongoServer() as server:
        yield server


def test_the_wheel_is_under_test():
    assert Path(election.__file__).is_relative_to(sys.prefix)


class TestMongoDB(RegisterContract):
    @pytest.fixture(autouse=True)
    def _use_server(self, server):
        self.server = server

    def new_store(self):
        return self.server.new_url()

    def lose_data(self, url):
        self.server.lose_data()

    @contextlib.contextmanager
    def freeze(self, url):
        self.server.freeze()
        try:
            yield
        finally:
            self.server.thaw()


@pytest.fixture
def url(server):
    return server.new_url()


@pytest.fixture
def workers(url, tmp_path):
    """Two workers of one group, by PID. One of them has begun to lead."""
    (tmp_path / "mailer.py").write_text(WORKER)
    (tmp_path / "beats").touch()
    command = [sys.executable, "-m", "politics", "run", "mailer.py", "--store", url]
    with contextlib.ExitStack() as stack:
        processes = {}
        for _ in range(2):
            process = stack.enter_context(subprocess.Popen(command, cwd=tmp_path))
            stack.callback(process.kill)
            processes[process.pid] = process
        until(lambda: terms(tmp_path))
        yield processes


def terms(folder):
    """Return the fencing token and PID of each term so far, after checking that no two overlapped."""
    lines = (folder / "beats").read_text().split("\n")[:-1]
    beats = sorted((float(time), int(fence), int(pid)) for time, fence, pid in map(str.split, lines))
    found = [term for term, _ in itertools.groupby(beat[1:] for beat in beats)]
    fences = [fence for fence, _ in found]
    assert fences == sorted(set(fences))
    return found


def test_standby_takes_over_after_sigkill(workers, tmp_path):
    _, leader = terms(tmp_path)[-1]
    workers.pop(leader).kill()
    until(lambda: terms(tmp_path)[-1][1] in workers)


def test_restart_without_data_leaves_one_leader(server, url, workers, tmp_path):
    """The leader writes its lease again if the restart is quick. Otherwise a new term begins."""

    def count_beats():
        return (tmp_path / "beats").read_text().count("\n")

    server.lose_data()
    with contextlib.closing(open_register(url)) as register:
        wait_for_cell(register, "mailer")
    after_two_leases = count_beats() + 2 * STEADY_TTL / BEAT_SECONDS
    until(lambda: count_beats() > after_two_leases)
    assert terms(tmp_path)
    assert [process.poll() for process in workers.values()] == [None, None]


def test_refused_login_is_permanent():
    with MongoServer("--auth") as server:
        with pymongo.MongoClient(server.address) as admin:
            admin.admin.command("createUser", "app", pwd="right-secret", roles=["readWriteAnyDatabase"])

        def log_in(credentials):
            return contextlib.closing(open_register(f"mongodb://{credentials}{server.address}/shop?authSource=admin"))

        with log_in("app:right-secret@") as register:
            assert register.swap("mailer", b"", None)
        for credentials in ("app:wrong-secret@", ""):
            with log_in(credentials) as register:
                error = read_error(register)
            assert error.permanent
            assert "wrong-secret" not in str(error)


def test_url_without_a_database_is_rejected(server):
    with pytest.raises(BadStoreURL, match="database"):
        open_register(f"mongodb://{server.address}")


SRV_URL = "mongodb+srv://localhost/shop?tls=false"


@pytest.fixture
def replica_set(monkeypatch):
    """A client of a replica set with one member. A stub resolver leads `SRV_URL` to it."""
    with (
        MongoServer("--replSet", "leases") as server,
        pymongo.MongoClient(server.address, directConnection=True) as admin,
    ):
        admin.admin.command("replSetInitiate", {"_id": "leases", "members": [{"_id": 0, "host": server.address}]})
        until(lambda: admin.admin.command("hello")["isWritablePrimary"])
        records = {"SRV": f"0 0 {server.port} db.localhost.", "TXT": "replicaSet=leases"}
        getaddrinfo = socket.getaddrinfo

        def resolve(_name, kind, **_options):
            return [dns.rdata.from_text("IN", kind, records[kind])]

        monkeypatch.setattr(dns.resolver, "resolve", resolve)
        monkeypatch.setattr(socket, "getaddrinfo", lambda _host, *args, **more: getaddrinfo(server.host, *args, **more))
        yield admin


def test_srv_url_reads_linearizably_from_the_first_request(replica_set):
    replica_set.shop.command("profile", 2)
    with contextlib.closing(open_register(SRV_URL)) as register:
        assert register.read("mailer") is None
        version = register.swap("mailer", b"web1", None)
        register.close()
        assert register.read("mailer").version == version
    reads = replica_set.shop.system.profile.find({"command.find": "politics_cells"})
    assert [read["command"]["readConcern"]["level"] for read in reads] == ["linearizable", "linearizable"]


def test_silent_dns_is_a_short_outage_and_not_a_bad_url(monkeypatch):
    timeouts = []

    def resolve(_name, _kind, lifetime):
        timeouts.append(lifetime)
        raise TimeoutError

    monkeypatch.setattr(dns.resolver, "resolve", resolve)
    with contextlib.closing(open_register(SRV_URL)) as register:
        assert timeouts == []
        assert not read_error(register).permanent
    assert set(timeouts) == {2}
