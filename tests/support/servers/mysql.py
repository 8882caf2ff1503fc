"""A MariaDB server with two databases, for tests.

Set `$MYSQLD` to the path of a `mysqld` to use MySQL instead, as `make mysql` does.
"""

import contextlib
import os
import shutil
import subprocess
from pathlib import Path
from typing import Any

import pymysql

from tests.support.processes import free_port
from tests.support.servers.base import ServerProcess, data_directory, find_program
from tests.support.waiting import DEADLINE, SOON

SETTINGS = ("bind-address=127.0.0.1", "skip-name-resolve", "max-connections=400", "innodb-buffer-pool-size=16M")
MYSQLD = os.environ.get("MYSQLD", "")
INIT_SQL = "CREATE USER 'root'@'127.0.0.1';\nGRANT ALL ON *.* TO 'root'@'127.0.0.1' WITH GRANT OPTION;\n"
"""Initializes a new MySQL server. MariaDB's installer creates this user itself."""


def program(name: str) -> str:
    return find_program(name, "mariadb-server-core", "/usr/sbin")


def as_nobody() -> dict[str, Any]:
    """Return `Popen` options that drop root privileges, which MariaDB requires."""
    keep_user = os.getuid() or MYSQLD  # MySQL can run as root, and may be in a directory that only root can read
    return {} if keep_user else {"user": "nobody", "group": "nogroup", "extra_groups": []}


class MySQLServer(ServerProcess):
    """A server whose data survives a restart. The user `root` has no password.

    `more` are settings, such as "read-only". `folder` is an existing data directory; by default a new one is created.
    """

    def __init__(self, *more: str, folder: Path | None = None) -> None:
        port = free_port()
        self.folder = folder or data_directory("mysql", as_nobody())
        self.socket = self.folder / "socket"
        # At start-up a server deletes all temporary tables in its tmpdir, so servers must not share /tmp.
        folders = [f"--datadir={self.folder}", f"--tmpdir={self.folder}"]
        folders += ["--user=root"] if MYSQLD and os.getuid() == 0 else []
        where = [*folders, f"--port={port}", f"--socket={self.socket}"]
        log = "innodb-redo-log-capacity=16M" if MYSQLD else "innodb-log-file-size=8M"
        more = more if any("log-bin" in setting for setting in more) else ("skip-log-bin", *more)
        options = [f"--{setting}" for setting in (*SETTINGS, log, *more)]
        command = [MYSQLD or program("mariadbd"), "--no-defaults", *where, *options]
        super().__init__(port, command, self.folder, cwd="/", **as_nobody())
        if folder is None:
            self._install(*folders, f"--{log}")

    def _install(self, *options: str) -> None:
        if MYSQLD:
            first = self.folder.with_suffix(".sql")
            first.write_text(INIT_SQL)
            command = [MYSQLD, "--no-defaults", "--initialize-insecure", f"--init-file={first}", *options]
        else:
            command = [program("mariadb-install-db"), "--no-defaults", "--auth-root-authentication-method=normal"]
            command += ["--skip-test-db", "--skip-name-resolve", *options]
        done = subprocess.run(command, capture_output=True, text=True, cwd="/", timeout=DEADLINE, **as_nobody())
        self.folder.with_suffix(".sql").unlink(missing_ok=True)
        if done.returncode:
            shutil.rmtree(self.folder, ignore_errors=True)
        assert done.returncode == 0, done.stdout + done.stderr

    def url_of(self, database: str, user: str = "root") -> str:
        return f"mysql://{user}@127.0.0.1:{self.port}/{database}?timeout={SOON:g}"

    @property
    def url(self) -> str:
        return self.url_of("politics")

    @property
    def other_url(self) -> str:
        """A separate store on the same server."""
        return self.url_of("other")

    def answers(self) -> bool:
        """Return whether the server accepts connections, and create the two databases if so."""
        with contextlib.suppress(pymysql.err.OperationalError):
            for database in ("politics", "other"):
                self.sql(f"CREATE DATABASE IF NOT EXISTS {database}", database="")
            return True
        return False

    def sql(self, statement: str, *values: object, database: str = "politics") -> list[Any]:
        """Execute a statement on a new connection, and return its rows."""
        with self.connection(database) as connection, connection.cursor() as cursor:
            cursor.execute(statement, values or None)
            return list(cursor.fetchall())

    def connection(self, database: str = "politics", **options: Any) -> contextlib.closing[Any]:
        """Open a connection in autocommit mode."""
        chosen: dict[str, Any] = {"user": "root", "autocommit": True, "connect_timeout": SOON, "read_timeout": SOON}
        chosen |= {"host": "127.0.0.1", "port": self.port, "database": database or None, **options}
        return contextlib.closing(pymysql.connect(**chosen))
