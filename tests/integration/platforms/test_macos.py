"""Behaviour on simulated macOS; see `tests/support/other_platforms.py`. These tests do not run on a real Mac."""

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.other_platforms import RESTART, elsewhere, run_elsewhere
from tests.support.processes import ROOT, run

pytestmark = pytest.mark.nightly


def on_a_mac(program: str, folder: Path) -> str:
    return run_elsewhere("darwin", program, folder).strip()


@pytest.mark.timeout(600)  # it runs a whole file of tests, each with a timeout of its own
def test_readme_examples_run_without_proc(tmp_path: Path) -> None:
    """The test helpers see the simulated platform too, because `make test` must pass there."""
    hide = ("unshare", "--map-root-user", "--mount", "sh", "-c", 'mount -t tmpfs none /proc && exec "$@"', "sh")
    pytest_command = (sys.executable, "-m", "pytest", "-p", "no:cacheprovider", f"--basetemp={tmp_path / 'readme'}")
    env = os.environ | elsewhere("darwin")
    run(
        "sh",
        "tests/tools/isolated.sh",
        *hide,
        *pytest_command,
        "tests/integration/examples/test_readme.py",
        cwd=ROOT,
        env=env,
        seconds=590,
    )


CLOCKS = """
import time
time.clock_gettime = lambda clock: {time.CLOCK_MONOTONIC_RAW: 7.0}[clock]
from election.clock import uptime
from election.clock import SystemClock
from politics.ops.doctor.probe import now
print(SystemClock().now(), uptime(), now())
"""


def test_leases_use_the_raw_monotonic_clock(tmp_path: Path) -> None:
    """It keeps running during sleep, whereas CLOCK_MONOTONIC briefly jumps when the wall clock is set."""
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
from election.fencing.guard import full_fsync
from politics.jobs import Queue
calls.clear()
with Queue("sqlite:///jobs.db") as queue:
    queue.put(1)
    print(set(calls))
"""


@pytest.mark.parametrize(("refuses", "call"), [(False, "51"), (True, "'fsync'")])
def test_fences_and_jobs_use_full_fsync_where_supported(tmp_path: Path, refuses: bool, call: str) -> None:
    """On macOS, fsync() leaves data in the drive's cache. F_FULLFSYNC flushes it, but not on every drive."""
    assert on_a_mac(SYNC.replace("REFUSES", str(refuses)), tmp_path) == f"[{call}, {call}]\n{{{call}}}"


@pytest.mark.parametrize(
    ("query", "environment", "mode"),
    [("", {}, "disable"), ("?gssencmode=require", {}, "require"), ("", {"PGGSSENCMODE": "prefer"}, "unset")],
    ids=["default", "url", "environment"],
)
def test_gss_encryption_is_off_unless_requested(
    tmp_path: Path, query: str, environment: dict[str, str], mode: str
) -> None:
    """On macOS, Kerberos can crash a forked process, such as a Celery or gunicorn worker."""
    program = Path(__file__).with_name("print_gss_mode.py")
    url = f"postgresql://127.0.0.1:1/db{query}"
    printed = run(sys.executable, str(program), url, cwd=tmp_path, env=os.environ | elsewhere("darwin") | environment)
    assert printed.split() == [mode, mode]


LOCAL_STORE = """
import logging, runpy, sys
logging.basicConfig(stream=sys.stdout)
from politics import Lock
Lock("stock", store="local://").locked()
sys.argv = ["politics", "status", "mailer"]
try:
    runpy.run_module("politics", run_name="__main__")
except SystemExit:  # there is no leader
    pass
"""


def test_local_store_url_is_quoted_for_the_shell(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Its path contains a space, in "Application Support"."""
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.delenv("XDG_STATE_HOME")
    printed = on_a_mac(LOCAL_STORE, tmp_path)
    store = f"sqlite:///{tmp_path}/Library/Application Support/politics/politics.db"
    assert store in printed
    (pasted,) = re.findall(r"store: (.*)", printed)
    command = f'export POLITICS_STORE={pasted} && printf %s "$POLITICS_STORE"'
    assert subprocess.run(["sh", "-c", command], capture_output=True, text=True, check=True).stdout == store


DOCTOR = """
from pathlib import Path
from politics.ops.doctor import network_probe, probe
from politics.ops.doctor.host import check_host
from politics.ops.doctor.network import check_network
for finding in check_host(probe.measure_host()):
    print(finding.text, finding.remedy)
for path in ("/Users/ada/politics.db", "/Volumes/my data/politics.db", "/Volumes/nas/politics.db"):
    print(probe.filesystem_of(Path(path)))
network_probe.PROBE_GROUPS[4] = "127.0.0.1"  # joining fails, as if macOS denied access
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


def test_doctor_reports_the_clock_filesystems_and_network_permission(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "mount").write_text(MOUNT)
    (tmp_path / "mount").chmod(0o755)
    monkeypatch.setenv("PATH", f"{tmp_path}:{os.environ['PATH']}")
    *output, home, volume, nas, remedies = on_a_mac(DOCTOR, tmp_path).splitlines()
    assert "keeps running during suspend (CLOCK_MONOTONIC_RAW)" in output[0]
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


def test_denied_local_network_access_is_logged_with_the_fix(tmp_path: Path) -> None:
    output = on_a_mac(FORBIDDEN, tmp_path)
    assert "No route to host" in output
    assert "System Settings > Privacy & Security > Local Network" in output


KEEPALIVE = """
import socket
socket.TCP_KEEPALIVE = 4  # the value of TCP_KEEPIDLE on Linux
from discovery.remote.protocol import Role
from discovery.remote.framing import MessageSocket
with socket.create_server(("127.0.0.1", 0)) as server, socket.create_connection(server.getsockname()) as line:
    MessageSocket(line, Role.CLIENT)
    print(line.getsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPALIVE))
"""


def test_tcp_keepalive_starts_after_five_seconds(tmp_path: Path) -> None:
    assert on_a_mac(KEEPALIVE, tmp_path) == "5"


LOCK = """
import runpy, sys
sys.argv = ["politics", "lock", "report", "--ttl", "0.5", "--store", "sqlite:///leases.db", "--", "echo", "reported"]
runpy.run_module("politics", run_name="__main__")
"""


def test_lock_command_runs(tmp_path: Path) -> None:
    """Its watchdog process must use the same clock."""
    assert on_a_mac(LOCK, tmp_path) == "reported"


def test_store_identity_survives_a_changed_device_number(tmp_path: Path) -> None:
    """macOS renumbers its drives at boot, which must not look like a copied file."""
    before, after = on_a_mac(RESTART, tmp_path).splitlines()
    assert before == after


def test_make_demo_runs_the_module_from_the_checkout() -> None:
    """macOS may mark files in .venv as hidden, which makes Python ignore the editable install's .pth file."""
    command = ("make", "--dry-run", "--no-print-directory", "demo")
    output = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=True).stdout
    assert output.splitlines()[-1].startswith(".venv/bin/python -m politics demo")
