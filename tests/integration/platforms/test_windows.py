"""Behaviour on simulated Windows; see `tests/support/other_platforms.py`."""

import re
import sys
from collections.abc import Callable, Iterator
from pathlib import Path, PureWindowsPath

import pytest

from election.errors import BadStoreURL
from election.stores import open_register
from tests.support.other_platforms import RESTART, elsewhere, run_elsewhere
from tests.support.processes import running
from tests.support.servers.memcached import Memcached
from tests.support.servers.postgresql import PostgreSQLServer
from tests.support.servers.redis import RedisServer
from tests.support.waiting import DEADLINE

pytestmark = pytest.mark.nightly

CTRL_BREAK = 21
"""The value of SIGBREAK."""

WORKER = """
import os, sys
from politics import TokenWorker

class Mailer(TokenWorker):
    group, iteration_length, lease_ttl, sticky = "windows-mail", 0.5, 0.5, True

    def perform(self, term):
        print(f"works with {term.fence}", flush=True)

if __name__ == "__main__":
    assert not hasattr(os, "fork")
    Mailer(store=sys.argv[1]).process()
"""
LOCK_AND_SCHEDULER = """
import os, sys, threading
from election import Lock
from politics import Scheduler

assert not hasattr(os, "fork")
with Lock("windows-nightly", store=sys.argv[1], ttl=0.5) as term:
    term.check()
jobs, ran = Scheduler("windows-jobs", store=sys.argv[1], lease_ttl=0.5), threading.Event()

@jobs.every(0.2)
def windows_tick(term):
    ran.set()

with jobs:
    assert ran.wait(60)
print("done")
"""


@pytest.fixture(scope="module")
def redis() -> Iterator[RedisServer]:
    with RedisServer() as server:
        yield server


@pytest.fixture(scope="module")
def postgresql() -> Iterator[PostgreSQLServer]:
    with PostgreSQLServer() as server:
        yield server


@pytest.fixture(params=["sqlite", "memcached", "redis", "postgresql"])
def store(request: pytest.FixtureRequest, tmp_path: Path) -> str:
    """The URL of each type of store that is supported on Windows."""
    if request.param == "sqlite":
        return f"sqlite:///{tmp_path}/leases.db"
    server: Memcached | RedisServer | PostgreSQLServer = request.getfixturevalue(request.param)
    return server.url


def test_worker_takes_over_and_stops_on_ctrl_break(store: str, tmp_path: Path) -> None:
    (program := tmp_path / "mailer.py").write_text(WORKER)
    env = elsewhere("win32")
    with running(sys.executable, program, store, env=env) as first:
        fence = int(first.line("works with").split()[-1])
        command = ("-m", "politics", "run", f"{program}:Mailer", "--store", store)
        with running(sys.executable, *command, env=env) as second:
            first.kill()
            assert int(second.line("works with").split()[-1]) > fence
            second.popen.send_signal(CTRL_BREAK)
            assert second.result()[0] == 0


def test_lock_and_scheduler_work(store: str, tmp_path: Path) -> None:
    done = run_elsewhere("win32", f"import sys; sys.argv.append({store!r})\n{LOCK_AND_SCHEDULER}", tmp_path)
    assert done == "done\n"


def test_store_identity_survives_a_changed_device_number(tmp_path: Path) -> None:
    """Builds of Python report different device numbers, which must not look like a copied file."""
    short, long = run_elsewhere("win32", RESTART, tmp_path).splitlines()
    assert short == long


@pytest.mark.parametrize("package", ["politics", "election", "discovery"])
def test_every_export_can_be_imported(package: str, tmp_path: Path) -> None:
    program = f"import {package}\nfor name in {package}.__all__: getattr({package}, name)"
    run_elsewhere("win32", program, tmp_path)


def politics(*words: str, folder: Path, **env: str) -> tuple[int, str]:
    """Run a command on simulated Windows. Return its exit status, and its output as one line."""
    # No interface has this address, so the doctor cannot discover the workers of other tests.
    alone = {"POLITICS_STORE": f"sqlite:///{folder}/leases.db", "POLITICS_INTERFACES": "127.0.0.9", "COLUMNS": "200"}
    alone["POLITICS_SHARED_KEY"] = "k" * 32  # only real Windows can say where the default key is
    with running(sys.executable, "-m", "politics", *words, env=elsewhere("win32") | alone | env) as command:
        status, output = command.result(2 * DEADLINE)
    return status, " ".join(output.split())


@pytest.mark.parametrize(
    ("command", "status", "expected"),
    [
        ("status billing", 0, "billing"),
        ("next @daily", 0, "00:00:00"),
        ("doctor", 0, "time.monotonic()"),
        ("resign billing", 1, "no leader"),
        ("demo", 0, "exactly once"),
        ("lock a -- true", 126, "with Lock('a')"),
        ("borrow distributed://a/b -- true", 126, "use `with registry.borrow('distributed://a/b'):` in a Python"),
        ("work app:jobs --processes 2", 2, "needs Linux or macOS"),
    ],
)
def test_command_works_or_suggests_an_alternative(command: str, status: int, expected: str, tmp_path: Path) -> None:
    ended, output = politics(*command.split(), folder=tmp_path)
    assert (ended, expected in output) == (status, True), output
    assert "Traceback" not in output


def test_doctor_ignores_file_modes(tmp_path: Path) -> None:
    """On Windows, Python reports every file as world-writable."""
    (store := tmp_path / "leases.db").touch()
    store.chmod(0o666)
    status, output = politics("doctor", folder=tmp_path)
    assert (status, "leases.db: is writable" in output, "chmod" in output) == (0, True, False), output


def test_unencodable_characters_are_escaped(tmp_path: Path) -> None:
    status, output = politics("status", "snow ☃", folder=tmp_path, PYTHONIOENCODING="cp1252")
    assert (status, r"snow \u2603" in output) == (0, True), output


def test_long_waits_are_sliced_so_that_ctrl_c_works(tmp_path: Path) -> None:
    """On Windows, Ctrl-C cannot interrupt `Event.wait`."""
    program = """
from election.clock import SystemClock

class Event:
    waits = []

    def wait(self, seconds):
        self.waits.append(seconds)
        return len(self.waits) == 3

assert SystemClock().wait(Event(), 3600.0)
print(max(Event.waits))
"""
    assert float(run_elsewhere("win32", program, tmp_path)) <= 0.1


@pytest.mark.parametrize(
    ("program", "expected"),
    [
        ("election.FenceGuard('a').locked('.', 1).__enter__()", "check()"),
        ("election.open_register('quorum+memcached://a,b,c')", "single memcached"),
        ("election.open_register('memcached:///run/memcached.sock')", "host:port"),
        ("election.open_register('redis+unix:///run/redis.sock')", "host:port"),
    ],
)
def test_unsupported_feature_suggests_an_alternative(program: str, expected: str, tmp_path: Path) -> None:
    tried = f"import election\ntry: {program}\nexcept election.ElectionError as exc: print(exc)"
    assert expected in run_elsewhere("win32", tried, tmp_path)


def test_dashboard_ignores_the_system_mime_type_for_scripts(tmp_path: Path) -> None:
    """The Windows registry may map `.js` to text/plain, which browsers do not run."""
    program = """
import mimetypes, urllib.request
mimetypes.add_type("text/plain", ".js")  # as if read from the registry
from politics.ops.dashboard.app import Dashboard
from politics.ops.dashboard.parts import PageParts
from politics.ops.dashboard.server import serving
with serving(Dashboard(PageParts()), "127.0.0.1", 0) as port:
    with urllib.request.urlopen(f"http://127.0.0.1:{port}/page.js") as answer:
        print(answer.headers.get_content_type())
"""
    assert run_elsewhere("win32", program, tmp_path) == "text/javascript\n"


def test_listener_detects_a_disconnect_immediately(tmp_path: Path) -> None:
    """Windows has only `select`, which ignores sockets that are registered during a wait."""
    program = """
import socket, threading
from discovery.remote.serving.listener import Listener

listener, gone = Listener("127.0.0.1", 0, accepted=print, tick=lambda: None, every=3600.0), threading.Event()
listener.start()
for _ in range(2):
    ours, theirs = socket.socketpair()
    with listener.watching(ours, gone.set):
        theirs.close()
        assert gone.wait(30)
    gone.clear()
    ours.close()
listener.close()
"""
    run_elsewhere("win32", program, tmp_path)


@pytest.mark.parametrize("style", [str, PureWindowsPath.as_posix])
def test_windows_path_works_in_a_url_and_a_bare_path_suggests_the_url(
    style: Callable[[PureWindowsPath], str], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    Path("C:/Users/Ada Smith").mkdir(parents=True)  # on this system, the path is relative
    path = style(PureWindowsPath(r"C:\Users\Ada Smith\leases.db"))
    assert Path(open_register(f"sqlite:///{path}").path).relative_to(Path.cwd()) == Path(path)
    with pytest.raises(BadStoreURL, match=re.escape(f"sqlite:///{path}")):
        open_register(path)


def test_default_store_is_in_local_app_data(tmp_path: Path) -> None:
    program = "from election.stores.default_store import default_store\nprint(default_store())"
    data = r"C:\Users\Ada\AppData\Local"
    env = {"LOCALAPPDATA": data, "WIN_PD_OVERRIDE_LOCAL_APPDATA": data, "POLITICS_STORE": ""}
    assert run_elsewhere("win32", program, tmp_path, env).startswith(f"sqlite:///{data}")
