"""A MariaDB of the test's own, on a free port, with two databases; on a RAM disk where there is one.

If `$MYSQLD` names the program of a MySQL, that is used in its place: `make mysql` runs the tests with it.
"""

import contextlib
import os
import shutil
import subprocess
import tempfile
from pathlib import Path
from typing import Any

import pymysql

from tests.support.processes import free_port
from tests.support.servers.base import Served, ram_disk
from tests.support.waiting import DEADLINE, SOON

SETTINGS = ("bind-address=127.0.0.1", "skip-name-resolve", "max-connections=400", "innodb-buffer-pool-size=16M")
MYSQLD = os.environ.get("MYSQLD", "")
FIRST = "CREATE USER 'root'@'127.0.0.1';\nGRANT ALL ON *.* TO 'root'@'127.0.0.1' WITH GRANT OPTION;\n"
"""What a new MySQL is told. MariaDB's installer makes this user itself."""


def program(name: str) -> str:
    """Where a program of MariaDB is; Debian keeps the server away from the path of ordinary users."""
    found = shutil.which(name, path=f"{os.environ['PATH']}:/usr/sbin")
    assert found, f"the tests need {name}: install it with your package manager (apt-get install mariadb-server-core)"
    return found


def as_nobody() -> dict[str, Any]:
    """What makes a subprocess run as an ordinary user: MariaDB refuses to run as root. MySQL does if it is asked to."""
    ordinary = os.getuid() or MYSQLD  # which may be in a folder that others cannot read
    return {} if ordinary else {"user": "nobody", "group": "nogroup", "extra_groups": []}


def new_folder() -> Path:
    """Make a folder for the data of a server, which belongs to its user."""
    folder = Path(tempfile.mkdtemp(prefix="politics-mysql-", dir=ram_disk()))
    if as_nobody():
        shutil.chown(folder, "nobody", "nogroup")
    return folder


class MySQLServer(Served):
    """It keeps its data when it is killed. The user `root` has no password.

    `folder`: data that are there already, of a server that has ended; otherwise an empty server is made. `more` are
    settings, such as "read-only".
    """

    def __init__(self, *more: str, folder: Path | None = None) -> None:
        port = free_port()
        self.folder = folder or new_folder()
        self.socket = self.folder / "socket"
        # A server that starts deletes the temporary tables of all others that share a folder for them, such as /tmp.
        folders = [f"--datadir={self.folder}", f"--tmpdir={self.folder}"]
        folders += ["--user=root"] if MYSQLD and os.getuid() == 0 else []
        where = [*folders, f"--port={port}", f"--socket={self.socket}"]
        log = "innodb-redo-log-capacity=16M" if MYSQLD else "innodb-log-file-size=8M"
        more = more if any("log-bin" in each for each in more) else ("skip-log-bin", *more)
        options = [f"--{each}" for each in (*SETTINGS, log, *more)]
        super().__init__(port, [MYSQLD or program("mariadbd"), "--no-defaults", *where, *options])
        if folder is None:
            self._install(*folders, f"--{log}")

    def _install(self, *options: str) -> None:
        if MYSQLD:
            first = self.folder.with_suffix(".sql")
            first.write_text(FIRST)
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
        """What `open_register` wants, for one database."""
        return f"mysql://{user}@127.0.0.1:{self.port}/{database}?timeout={SOON:g}"

    @property
    def url(self) -> str:
        """What `open_register` wants."""
        return self.url_of("politics")

    @property
    def other_url(self) -> str:
        """The same for another store on this server."""
        return self.url_of("other")

    def launch(self) -> None:
        """Start it, and wait for nothing."""
        assert self._process is None, "it runs already"
        quiet = {"stdout": subprocess.DEVNULL, "stderr": subprocess.DEVNULL}
        self._process = subprocess.Popen(self._command, cwd="/", **quiet, **as_nobody())

    def answers(self) -> bool:
        """Whether it takes connections; the two databases are there then."""
        with contextlib.suppress(pymysql.err.OperationalError):
            for database in ("politics", "other"):
                self.sql(f"CREATE DATABASE IF NOT EXISTS {database}", database="")
            return True
        return False

    def sql(self, statement: str, *values: object, database: str = "politics") -> list[Any]:
        """Do one statement on a connection of its own and return the rows."""
        with self.connection(database) as connection, connection.cursor() as cursor:
            cursor.execute(statement, values or None)
            return list(cursor.fetchall())

    def connection(self, database: str = "politics", **options: Any) -> contextlib.closing[Any]:
        """A connection of its own, in which each statement commits unless you begin a transaction."""
        chosen: dict[str, Any] = {"user": "root", "autocommit": True, "connect_timeout": SOON, "read_timeout": SOON}
        chosen |= {"host": "127.0.0.1", "port": self.port, "database": database or None, **options}
        return contextlib.closing(pymysql.connect(**chosen))

    def __exit__(self, *_: object) -> None:
        self.stop()
        shutil.rmtree(self.folder, ignore_errors=True)
