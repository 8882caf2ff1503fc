"""A smoke test on Windows CPython under Wine: the demo, the README's examples, and a cluster shared with Linux.

`make windows` runs this file in a network namespace. Its name keeps it out of the other test runs.
"""

import os
import re
import signal
import sys

import pytest

from politics import Registry
from tests.support import readme
from tests.support.processes import ROOT, running
from tests.support.readme import paste as paste
from tests.support.waiting import DEADLINE

RUN = ROOT / ".venv/windows/run"


@pytest.fixture(autouse=True)
def default_store(tmp_path, monkeypatch):
    monkeypatch.setenv("WIN_PD_OVERRIDE_LOCAL_APPDATA", f"Z:{tmp_path}")


@pytest.fixture
def shared_key(monkeypatch):
    """Windows and Linux keep their default keys in different places."""
    monkeypatch.setenv("POLITICS_SHARED_KEY", "k" * 32)


@pytest.fixture
def programs():
    return {name: [RUN, name] for name in ("politics", "python")}


def on_windows(*command):
    """Run a program from the Windows environment, assert that it succeeds, and return its output."""
    with running(RUN, *command) as process:
        status, output = process.result(2 * DEADLINE)
    assert status == 0, output
    return output


def test_demo():
    output = on_windows("politics", "demo")
    assert re.search("discovers.*TerminateProcess.*stop request.*exactly once.*on loan", output, re.DOTALL), output


def test_worker_leads_and_status_shows_it(paste, programs):
    readme.check_worker_leads_and_status_shows_it(paste, programs)


def test_scheduler_runs_its_job(paste):
    readme.check_scheduler_runs_its_job(paste)


def test_lookup_and_borrow(paste):
    readme.check_lookup_and_borrow(paste)


MEMBER = """
import os, sys
from politics import Registry, TokenWorker

class Member(TokenWorker):
    group, iteration_length, lease_ttl, sticky = "mixed", 0.5, 3, True

    def perform(self, term):
        print("leads with", term.fence, flush=True)

    def eligible(self):
        return os.path.exists(sys.argv[2])

class Device:
    def platform(self):
        return sys.platform

member = Member(store=sys.argv[1])
member.watch_peers(lambda change, peer: print(change, peer.pid, flush=True))
with Registry(app="mixed") as registry:
    registry.register(sys.platform, Device())
    print("started", os.getpid(), flush=True)
    member.process()
"""


@pytest.mark.usefixtures("shared_key")
def test_windows_and_linux_share_a_cluster(memcached, tmp_path):
    def start(name, *python):
        return running("setsid", *python, "-c", MEMBER, memcached.url, tmp_path / name)

    def number(member, prefix):
        return int(member.line(prefix).split()[-1])

    with start("linux", sys.executable) as linux, start("windows", RUN, "python") as windows:
        windows_pid = number(windows, "started")
        linux.line(f"joined {windows_pid}")
        windows.line(f"joined {number(linux, 'started')}")
        with Registry() as registry, registry.borrow("distributed://mixed/win32", timeout=DEADLINE) as device:
            assert device.platform() == "win32"
        borrow = "with Registry().borrow('distributed://mixed/linux', timeout=60) as device: print(device.platform())"
        assert on_windows("python", "-c", f"from politics import Registry\n{borrow}") == "linux"

        (tmp_path / "linux").touch()
        first = number(linux, "leads with")
        (tmp_path / "windows").touch()
        linux.kill()
        second = number(windows, "leads with")
        with start("linux", sys.executable) as successor:
            successor.line(f"joined {windows_pid}")
            os.killpg(windows.popen.pid, signal.SIGINT)  # Wine delivers it as Ctrl-C
            assert first < second < number(successor, "leads with")
            assert "Traceback" not in windows.result()[1]


DIFFERENCES = """
import os
from discovery.beacon.links import MdnsLink
from discovery.interfaces import interfaces
from election import BadStoreURL, open_register
from election.locks.parent_lock import _in_our_session

(loopback,) = interfaces(["127.0.0.1"])
assert not loopback.name.startswith("{"), loopback
assert interfaces([loopback.name])
assert MdnsLink(name="Wi-Fi", number=7, version=6, addresses=()).zone == "7"
assert not _in_our_session(os.getpid())
try:
    open_register("sqlite:///folder/")
except BadStoreURL as exc:
    print(exc)
"""


def test_interface_names_zones_sessions_and_paths():
    assert "path is missing" in on_windows("python", "-c", DIFFERENCES)
