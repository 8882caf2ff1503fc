"""A PgBouncer of the test's own, between its clients and a PostgreSQL."""

import contextlib
import shutil
import subprocess
import tempfile
from pathlib import Path

import psycopg

from tests.support.processes import free_port
from tests.support.servers.base import Served
from tests.support.servers.postgresql import PostgreSQLServer, as_postgres
from tests.support.waiting import SOON

SETTINGS = """
[databases]
* = host=127.0.0.1 port={target} user=postgres
[pgbouncer]
listen_addr = 127.0.0.1
listen_port = {port}
unix_socket_dir =
auth_type = any
pool_mode = {mode}
default_pool_size = 10
"""


class PgBouncer(Served):
    """It lends its clients a session of the server for a `session`, a `transaction` or a `statement`."""

    def __init__(self, server: PostgreSQLServer, mode: str = "transaction") -> None:
        port = free_port()
        self._folder = Path(tempfile.mkdtemp(prefix="politics-pgbouncer-"))
        settings = self._folder / "pgbouncer.ini"
        settings.write_text(SETTINGS.format(target=server.port, port=port, mode=mode))
        self._folder.chmod(0o755)
        found = shutil.which("pgbouncer", path="/usr/sbin:/usr/bin:/usr/local/bin:/opt/homebrew/bin")
        assert found, "the tests need pgbouncer: install it with your package manager (apt-get install pgbouncer)"
        super().__init__(port, [found, "--quiet", str(settings)])

    @property
    def url(self) -> str:
        """What a `Queue` wants."""
        return f"postgresql://postgres@127.0.0.1:{self.port}/postgres"

    def launch(self) -> None:
        """Start it as an ordinary user: it refuses to run as root."""
        assert self._process is None, "it runs already"
        quiet = {"stdout": subprocess.DEVNULL, "stderr": subprocess.DEVNULL}
        self._process = subprocess.Popen(self._command, **quiet, **as_postgres())

    def answers(self) -> bool:
        """Whether it passes a question on."""
        with contextlib.suppress(psycopg.OperationalError):
            psycopg.connect(self.url, connect_timeout=round(SOON), autocommit=True).close()
            return True
        return False

    def __exit__(self, *_: object) -> None:
        self.stop()
        shutil.rmtree(self._folder, ignore_errors=True)
