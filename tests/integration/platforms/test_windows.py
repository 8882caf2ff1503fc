"""Windows, for a first try. It is imitated: nothing here has run on Windows. See tests/support/other_platforms.py."""

import re
import sys
from collections.abc import Callable, Iterator
from pathlib import Path, PureWindowsPath

import pytest

from election.errors import BadStoreURL
from election.stores import open_register
from tests.integration.platforms.test_macos import RESTART
from tests.support.other_platforms import elsewhere, run_elsewhere
from tests.support.processes import running
from tests.support.servers.memcached import Memcached
from tests.support.servers.postgresql import PostgreSQLServer
from tests.support.servers.redis import RedisServer
from tests.support.waiting import DEADLINE

CTRL_BREAK = 21
"""The number of SIGBREAK."""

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
    """A Redis for the tests here."""
    with RedisServer() as server:
        yield server


@pytest.fixture(scope="module")
def postgresql() -> Iterator[PostgreSQLServer]:
    """A PostgreSQL for the tests here."""
    with PostgreSQLServer() as server:
        yield server


@pytest.fixture(params=["sqlite", "memcached", "redis", "postgresql"])
def store(request: pytest.FixtureRequest, tmp_path: Path) -> str:
    """The URL of a store of each kind that works on Windows."""
    if request.param == "sqlite":
        return f"sqlite:///{tmp_path}/leases.db"
    server: Memcached | RedisServer | PostgreSQLServer = request.getfixturevalue(request.param)
    return server.url


def test_a_worker_takes_over(store: str, tmp_path: Path) -> None:
    """Of two workers one works. When it is killed, the other one does, and Ctrl-Break lets it hand over and end."""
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


def test_a_lock_and_a_scheduler(store: str, tmp_path: Path) -> None:
    """A `with` block holds a lock, and a scheduler runs its jobs."""
    done = run_elsewhere("win32", f"import sys; sys.argv.append({store!r})\n{LOCK_AND_SCHEDULER}", tmp_path)
    assert done == "done\n"


def test_a_store_is_the_same_for_each_python(tmp_path: Path) -> None:
    """Python 3.12 and later give a drive a longer number than 3.11 does. That makes no copy of a file."""
    short, long = run_elsewhere("win32", RESTART, tmp_path).splitlines()
    assert short == long


@pytest.mark.parametrize("package", ["politics", "election", "discovery"])
def test_all_can_be_imported(package: str, tmp_path: Path) -> None:
    """What needs another system says so when it is used, and not when it is imported."""
    program = f"import {package}\nfor name in {package}.__all__: getattr({package}, name)"
    run_elsewhere("win32", program, tmp_path)


def politics(*words: str, folder: Path, **env: str) -> tuple[int, str]:
    """Run a command as on Windows; return its exit status, and all that it said, in one line."""
    # An address that no interface has: the doctor would judge the workers of other tests.
    alone = {"POLITICS_STORE": f"sqlite:///{folder}/leases.db", "POLITICS_INTERFACES": "127.0.0.9", "COLUMNS": "200"}
    with running(sys.executable, "-m", "politics", *words, env=elsewhere("win32") | alone | env) as command:
        status, said = command.result(2 * DEADLINE)
    return status, " ".join(said.split())


@pytest.mark.parametrize(
    ("command", "status", "says"),
    [
        ("status billing", 0, "billing"),
        ("next @daily", 0, "00:00:00"),
        ("doctor", 0, "leases are timed by time.monotonic()"),
        ("resign billing", 1, "no leader"),
        ("demo", 0, "exactly once"),
        ("lock a -- true", 126, "with Lock('a')"),
        ("borrow distributed://a/b -- true", 126, "use `with registry.borrow('distributed://a/b'):` in a Python"),
        ("work app:jobs --processes 2", 2, "needs Linux or macOS"),
    ],
)
def test_a_command_works_or_says_what_to_do_instead(command: str, status: int, says: str, tmp_path: Path) -> None:
    """Most commands do what they do elsewhere. The others end with one sentence."""
    ended, said = politics(*command.split(), folder=tmp_path)
    assert (ended, says in said) == (status, True), said
    assert "Traceback" not in said


def test_the_doctor_does_not_judge_permissions(tmp_path: Path) -> None:
    """Windows has none of these. Python says there that everybody may write each file."""
    (store := tmp_path / "leases.db").touch()
    store.chmod(0o666)
    status, said = politics("doctor", folder=tmp_path)
    assert (status, "leases.db: is writable" in said, "chmod" in said) == (0, True, False), said


def test_a_console_that_lacks_a_sign(tmp_path: Path) -> None:
    """A name that the encoding of a console does not know is shown, and ends no command."""
    status, said = politics("status", "snow ☃", folder=tmp_path, PYTHONIOENCODING="cp1252")
    assert (status, r"snow \u2603" in said) == (0, True), said


def test_ctrl_c_ends_a_long_wait(tmp_path: Path) -> None:
    """On Windows nothing interrupts a wait for an event, so the main thread waits again and again, and not for long."""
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
    ("program", "says"),
    [
        ("election.FenceGuard('a').locked('.', 1).__enter__()", "keep the number in a database, with check()"),
        ("election.open_register('quorum+memcached://a,b,c')", "on Windows name one memcached"),
        ("election.open_register('memcached:///run/memcached.sock')", "name host and port"),
        ("election.open_register('redis+unix:///run/redis.sock')", "name host and port"),
    ],
)
def test_what_windows_lacks_is_said_when_it_is_used(program: str, says: str, tmp_path: Path) -> None:
    """In one sentence, which names what to do instead."""
    tried = f"import election\ntry: {program}\nexcept election.ElectionError as exc: print(exc)"
    assert says in run_elsewhere("win32", tried, tmp_path)


def test_the_dashboard_is_no_blank_page(tmp_path: Path) -> None:
    """Other programs may have told Windows that scripts are plain text, which a browser does not run."""
    program = """
import mimetypes, urllib.request
mimetypes.add_type("text/plain", ".js")  # as Python reads it in the registry
from politics.ops.dashboard.app import Dashboard
from politics.ops.dashboard.parts import PageParts
from politics.ops.dashboard.server import serving
with serving(Dashboard(PageParts()), "127.0.0.1", 0) as port:
    with urllib.request.urlopen(f"http://127.0.0.1:{port}/page.js") as answer:
        print(answer.headers.get_content_type())
"""
    assert run_elsewhere("win32", program, tmp_path) == "text/javascript\n"


def test_a_server_notices_at_once_that_a_client_has_gone(tmp_path: Path) -> None:
    """Windows has `select` alone, which does not see what is watched since its wait began."""
    program = """
import socket, threading
from discovery.remote.listener import Listener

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


def test_a_command_that_installs_a_library_can_be_pasted(tmp_path: Path) -> None:
    """The shell of Windows knows double quotes, and takes what follows a `>` outside them for a file."""
    program = "from election.stores.install_hints import install_command\nprint(install_command('redis'))"
    assert re.fullmatch(r'.*pip install "redis>=[\d.]+"\n', run_elsewhere("win32", program, tmp_path))


@pytest.mark.parametrize("style", [str, PureWindowsPath.as_posix])
def test_a_path_of_windows_is_a_store(style: Callable[[PureWindowsPath], str]) -> None:
    """After three slashes, with either kind of slash in it. Without them the error has the right URL."""
    path = style(PureWindowsPath(r"C:\Users\Ada Smith\leases.db"))
    assert Path(open_register(f"sqlite:///{path}").path).relative_to(Path.cwd()) == Path(path)
    with pytest.raises(BadStoreURL, match=re.escape(f"sqlite:///{path}")):
        open_register(path)


def test_the_default_store(tmp_path: Path) -> None:
    """It lies where programs of a user keep their data on Windows."""
    program = "from election.stores.default_store import default_store\nprint(default_store())"
    data = r"C:\Users\Ada\AppData\Local"
    env = {"LOCALAPPDATA": data, "WIN_PD_OVERRIDE_LOCAL_APPDATA": data, "POLITICS_STORE": ""}
    assert run_elsewhere("win32", program, tmp_path, env).startswith(f"sqlite:///{data}")
