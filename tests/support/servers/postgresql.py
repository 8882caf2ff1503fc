"""A PostgreSQL server with two databases, for tests."""

import contextlib
import os
import signal
import subprocess
from pathlib import Path
from typing import Any

import psycopg

from tests.support.processes import free_port, suspend
from tests.support.servers.base import ServerProcess, data_directory, find_program
from tests.support.waiting import DEADLINE, SOON, until

SETTINGS = (
    "listen_addresses=127.0.0.1", "unix_socket_directories=", "max_connections=400", "shared_buffers=16MB",
    "autovacuum=off", "max_wal_size=256MB", "checkpoint_timeout=1h", "wal_level=replica", "max_wal_senders=2",
    "logging_collector=off", "log_min_messages=fatal",
)  # fmt: skip


def program(name: str) -> str:
    """Find a PostgreSQL executable. Debian does not put them on PATH."""
    return find_program(name, "postgresql", *sorted(Path("/usr/lib/postgresql").glob("*/bin"), reverse=True))


def as_postgres() -> dict[str, Any]:
    """Return `Popen` options that drop root privileges, which PostgreSQL and PgBouncer require."""
    return {"user": "postgres", "group": "postgres", "extra_groups": []} if os.getuid() == 0 else {}


def _running(pids: list[int]) -> bool:
    """Return whether any of these processes exists and is not a zombie."""
    listed = subprocess.run(["ps", "-A", "-o", "pid=,stat="], capture_output=True, text=True, check=True).stdout
    states = dict(line.split(maxsplit=1) for line in listed.splitlines())
    return any(not states.get(str(pid), "Z").startswith("Z") for pid in pids)


def new_folder() -> Path:
    """Create a data directory that the server's user owns."""
    return data_directory("postgresql", as_postgres())


class PostgreSQLServer(ServerProcess):
    """A server whose data survives a restart.

    `more` are settings. `folder` is an existing data directory; by default a new one is created.
    """

    def __init__(self, *more: str, folder: Path | None = None) -> None:
        port = free_port()
        self.folder = folder or new_folder()
        settings = [part for each in (*SETTINGS, *more) for part in ("-c", each)]
        command = [program("postgres"), "-D", str(self.folder), "-p", str(port), *settings]
        super().__init__(port, command, self.folder, cwd="/", **as_postgres())
        if folder is None:
            options = ["-U", "postgres", "-E", "UTF8", "--no-locale", "-A", "trust", "--no-sync", "--no-instructions"]
            self.run("initdb", "-D", self.folder, *options)

    def run(self, name: str, *options: object) -> None:
        """Run a PostgreSQL utility, and assert that it succeeds."""
        command = [program(name), *map(str, options)]
        done = subprocess.run(command, capture_output=True, text=True, cwd="/", timeout=DEADLINE, **as_postgres())
        assert done.returncode == 0, done.stderr

    def url_of(self, database: str, user: str = "postgres") -> str:
        return f"postgresql://{user}@127.0.0.1:{self.port}/{database}?timeout={SOON:g}"

    @property
    def url(self) -> str:
        return self.url_of("postgres")

    @property
    def other_url(self) -> str:
        """A separate store on the same server."""
        return self.url_of("other")

    def launch(self) -> None:
        """Remove the PID file that a killed server leaves, and start without waiting."""
        if not self.runs:
            (self.folder / "postmaster.pid").unlink(missing_ok=True)
        super().launch()

    def answers(self) -> bool:
        """Return whether the server accepts connections, and create the second database if so."""
        with contextlib.suppress(psycopg.OperationalError):
            if not self.sql("SELECT 1 FROM pg_database WHERE datname = 'other' OR pg_is_in_recovery()"):
                self.sql("CREATE DATABASE other")
            return True
        return False

    def sql(self, statement: str, database: str = "postgres") -> list[Any]:
        """Execute a statement on a new connection, and return its rows."""
        with self.connection(database) as connection:
            done = connection.execute(statement)
            return done.fetchall() if done.description else []

    def connection(self, database: str = "postgres") -> contextlib.closing[Any]:
        """Open a connection in autocommit mode."""
        where = f"host=127.0.0.1 port={self.port} user=postgres dbname={database} connect_timeout={SOON:g}"
        return contextlib.closing(psycopg.connect(where, autocommit=True))

    def processes(self) -> list[int]:
        """Return the PIDs of the postmaster and its children."""
        assert self._process is not None
        parent = self._process.pid
        listed = subprocess.run(["ps", "-A", "-o", "pid=,ppid="], capture_output=True, text=True, check=True).stdout
        pairs = (map(int, line.split()) for line in listed.splitlines())
        return [parent, *(pid for pid, of in pairs if of == parent)]

    def send(self, how: signal.Signals) -> None:
        """Send a signal to the postmaster, then to its children."""
        for pid in self.processes():
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, how)

    def stop(self, how: signal.Signals = signal.SIGKILL) -> None:
        """Stop the server and wait for it. SIGKILL goes to all its processes, other signals only to the postmaster."""
        if self._process is not None:
            ended = list[int]()
            if how == signal.SIGKILL:
                suspend(self._process)  # so that it forks no more children
                ended = self.processes()
                self.send(how)
            else:
                self.thaw()
                self._process.send_signal(how)
            self._process.wait(DEADLINE)
            self._process = None
            # A new postmaster will not start while an old child is still running.
            until(lambda: not _running(ended), f"processes {ended} to exit")

    def freeze(self) -> None:
        assert self._process is not None
        suspend(self._process)  # first, so that it forks no more children
        self.send(signal.SIGSTOP)

    def thaw(self) -> None:
        self.send(signal.SIGCONT)

    def __exit__(self, *_: object) -> None:
        self.stop(signal.SIGQUIT)  # as fast as SIGKILL, but leaves no shared memory behind
        super().__exit__()
