"""Our packages on a Mac, imitated: see `tests/support/other_platforms.py`. No test has run on a Mac itself."""

import os
import re
import subprocess
from pathlib import Path

import pytest

from tests.support.other_platforms import run_elsewhere
from tests.support.processes import ROOT


def on_a_mac(program: str, folder: Path) -> str:
    """Run a program as on a Mac, and return what it prints."""
    return run_elsewhere("darwin", program, folder).strip()


CLOCKS = """
import time
time.clock_gettime = lambda clock: {time.CLOCK_MONOTONIC_RAW: 7.0}[clock]
from election.clock import uptime
from election.clock import SystemClock
from politics.ops.doctor.probe import now
print(SystemClock().now(), uptime(), now())
"""


def test_leases_are_timed_by_a_clock_that_nobody_can_set(tmp_path: Path) -> None:
    """It counts while the Mac sleeps, too, and CLOCK_MONOTONIC jumps for a moment when the wall clock is set."""
    assert on_a_mac(CLOCKS, tmp_path) == "7.0 7.0 7.0"


SYNC = """
import fcntl, os
calls, fcntl.F_FULLFSYNC = [], 51
def ask(file, command):
    if REFUSES:
        raise OSError("not on this drive")
    calls.append(command)
fcntl.fcntl, os.fsync = ask, lambda file: calls.append("fsync")
from election import FenceGuard
with FenceGuard("ledger").locked(".", 7):
    print(calls)
from election.fence import full_fsync
from politics.jobs import Queue
calls.clear()
with Queue("sqlite:///jobs.db") as queue:
    queue.put(1)
    print(set(calls))
"""


@pytest.mark.parametrize(("refuses", "call"), [(False, "51"), (True, "'fsync'")])
def test_fences_and_jobs_survive_a_power_cut(tmp_path: Path, refuses: bool, call: str) -> None:
    """On a Mac fsync() leaves data in the memory of the disk; F_FULLFSYNC does not, but not every drive knows it."""
    assert on_a_mac(SYNC.replace("REFUSES", str(refuses)), tmp_path) == f"[{call}, {call}]\n{{{call}}}"


POSTGRESQL = """
import os, psycopg, sys
from politics.jobs import Queue
from election import open_register
def connect(text, **more):
    print("disable" if "gssencmode=disable" in text or more.get("gssencmode") == "disable" else "as you say")
    sys.stdout.flush()
    raise psycopg.OperationalError("enough")
psycopg.generators.connect = connect
psycopg.Connection.connect = classmethod(lambda _kind, text, **more: connect(text, **more))
def ask(url):
    for use in (lambda: open_register(url).read("a"), lambda: Queue(url).put(1)):
        try:
            use()
        except Exception:
            pass
ask("postgresql://127.0.0.1:1/db")
ask("postgresql://127.0.0.1:1/db?gssencmode=require")
os.environ["PGGSSENCMODE"] = "prefer"
ask("postgresql://127.0.0.1:1/db")
"""


def test_kerberos_is_not_asked_for_encryption_unless_you_say_so(tmp_path: Path) -> None:
    """On a Mac that can crash a forked process, such as a worker of Celery or gunicorn."""
    assert on_a_mac(POSTGRESQL, tmp_path).splitlines() == ["disable"] * 2 + ["as you say"] * 4


DEFAULT_STORE = """
import logging, runpy, sys
logging.basicConfig(stream=sys.stdout)
from election.stores.default_store import choose_store
print(choose_store())
sys.argv = ["politics", "status", "mailer"]
try:
    runpy.run_module("politics", run_name="__main__")
except SystemExit:  # nobody leads
    pass
"""


def test_the_address_of_the_default_store_can_be_pasted(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """There is a space in it, "Application Support". A shell gets the whole of what we print."""
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.delenv("POLITICS_STORE", raising=False)
    printed = on_a_mac(DEFAULT_STORE, tmp_path)
    store = f"sqlite:///{tmp_path}/Library/Application Support/politics/politics.db"
    assert store in printed
    pasted = re.findall(r"(?:using|store:) (.*?)(?:, which|$)", printed, re.M)
    assert len(pasted) == 2, printed
    for text in pasted:
        command = f'export POLITICS_STORE={text} && printf %s "$POLITICS_STORE"'
        assert subprocess.run(["sh", "-c", command], capture_output=True, text=True, check=True).stdout == store


DOCTOR = """
from pathlib import Path
from politics.ops.doctor import network_probe, probe
from politics.ops.doctor.host import check_host
from politics.ops.doctor.network import check_network
for finding in check_host(probe.measure_host()):
    print(finding.text, finding.remedy)
for path in ("/Users/ada/politics.db", "/Volumes/my data/politics.db", "/Volumes/nas/politics.db"):
    print(probe._filesystem(Path(path)))
network_probe.PROBE_GROUPS[4] = "127.0.0.1"  # of which no socket can become a member, as if the Mac forbade it
print(*(finding.remedy for finding in check_network(network_probe.measure_network())))
"""
MOUNT = """#!/bin/sh
cat <<END
/dev/disk3s1s1 on / (apfs, sealed, local, read-only, journaled)
devfs on /dev (devfs, local, nobrowse)
//ada@nas._smb._tcp.local/data on /Volumes/my data (smbfs, nodev, nosuid, mounted by ada)
nas:/export on /Volumes/nas (nfs, asynchronous)
END
"""


def test_the_doctor_finds_what_a_mac_tells(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Its clock, its interfaces, where its drives are, and that macOS may keep a program from the local network."""
    (tmp_path / "mount").write_text(MOUNT)
    (tmp_path / "mount").chmod(0o755)
    monkeypatch.setenv("PATH", f"{tmp_path}:{os.environ['PATH']}")
    *said, home, volume, nas, remedies = on_a_mac(DOCTOR, tmp_path).splitlines()
    assert "leases are timed by CLOCK_MONOTONIC_RAW, which keeps running during suspend" in said[0]
    assert (home, volume, nas) == ("apfs", "smbfs", "nfs")
    assert "System Settings > Privacy & Security > Local Network" in remedies


FORBIDDEN = """
import errno, logging, socket, sys
logging.basicConfig(stream=sys.stdout)
from discovery import Beacon
class Socket(socket.socket):
    def sendto(self, data, address):
        raise OSError(errno.EHOSTUNREACH, "No route to host")
socket.socket = Socket
with Beacon(["127.0.0.1"], period=0.1) as beacon:
    beacon.browse("mac", print)
"""


def test_an_app_that_may_not_use_the_local_network_is_told(tmp_path: Path) -> None:
    """macOS then says "No route to host". That is logged, and so is where to allow it."""
    said = on_a_mac(FORBIDDEN, tmp_path)
    assert "No route to host" in said
    assert "System Settings > Privacy & Security > Local Network" in said


KEEPALIVE = """
import socket
socket.TCP_KEEPALIVE = 4  # the number that Linux has for TCP_KEEPIDLE
from discovery.remote.protocol import Role
from discovery.remote.framing import MessageSocket
with socket.create_server(("127.0.0.1", 0)) as server, socket.create_connection(server.getsockname()) as line:
    MessageSocket(line, Role.CLIENT)
    print(line.getsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPALIVE))
"""


def test_a_machine_that_has_vanished_is_noticed(tmp_path: Path) -> None:
    """A silent connection is tried after five seconds, and not after two hours."""
    assert on_a_mac(KEEPALIVE, tmp_path) == "5"


LOCK = """
import runpy, sys
sys.argv = ["politics", "lock", "report", "--ttl", "0.5", "--store", "sqlite:///leases.db", "--", "echo", "reported"]
runpy.run_module("politics", run_name="__main__")
"""


def test_a_command_runs_under_a_lock(tmp_path: Path) -> None:
    """The process that watches its lease goes by the same clock."""
    assert on_a_mac(LOCK, tmp_path) == "reported"


RESTART = """
import os
from election import open_register
stat = os.stat
for device in (16777230, 16777234):
    def numbered(path, device=device, **more):
        found = stat(path, **more)
        return os.stat_result([*found[:2], device, *found[3:]])
    os.stat = numbered
    register = open_register("sqlite:///leases.db")
    version = register.swap("a", b"", None) or register.version("a")
    print(register.identity(), register.generation(version))
    register.close()
"""


def test_a_store_is_the_same_after_a_restart(tmp_path: Path) -> None:
    """A Mac numbers its drives anew when it starts. That makes no copy of a file."""
    before, after = on_a_mac(RESTART, tmp_path).splitlines()
    assert before == after


def test_make_demo_runs_a_module() -> None:
    """Python finds it in the current folder. A Mac may hide what is in .venv, and with it the way to the checkout."""
    command = ("make", "--dry-run", "--no-print-directory", "demo")
    told = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=True).stdout
    assert told.splitlines()[-1].startswith(".venv/bin/python -m politics demo")
