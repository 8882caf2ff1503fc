"""A PgBouncer for tests."""

import contextlib
import tempfile
from pathlib import Path

import psycopg

from tests.support.processes import free_port
from tests.support.servers.base import ServerProcess, find_program
from tests.support.servers.postgresql import PostgreSQLServer, as_postgres
from tests.support.waiting import SOON

SETTINGS = """
[databases]
* = host=127.0.0.1 port={target} {database_options}
[pgbouncer]
listen_addr = 127.0.0.1
listen_port = {port}
unix_socket_dir =
{authentication}
pool_mode = {mode}
default_pool_size = 10
ignore_startup_parameters = {ignored}
"""
PASSWORD_SETTINGS = """
auth_type = hba
auth_hba_file = {directory}/hba
auth_file = {directory}/users
auth_user = postgres
"""


class PgBouncer(ServerProcess):
    """A pooler in front of `server`.

    `mode` is its pool mode: `session`, `transaction` or `statement`. It runs `connect_query` in each new session.
    With `checks_passwords`, every user but `postgres` needs the password that `server` has for it.
    """

    def __init__(
        self,
        server: PostgreSQLServer,
        mode: str = "transaction",
        *,
        drops_options: bool = False,
        connect_query: str = "",
        checks_passwords: bool = False,
    ) -> None:
        program = find_program("pgbouncer", "pgbouncer", "/usr/sbin", "/usr/local/bin", "/opt/homebrew/bin")
        port = free_port()
        directory = Path(tempfile.mkdtemp(prefix="politics-pgbouncer-"))
        settings = directory / "pgbouncer.ini"
        ignored = "options" if drops_options else ""
        options = f"connect_query='{connect_query}'" if connect_query else ""
        authentication = "auth_type = any"
        if checks_passwords:
            (directory / "users").write_text('"postgres" ""\n')
            (directory / "hba").write_text("host all postgres 127.0.0.1/32 trust\nhost all all 127.0.0.1/32 md5\n")
            authentication = PASSWORD_SETTINGS.format(directory=directory)
        else:
            options += " user=postgres"
        settings.write_text(
            SETTINGS.format(
                target=server.port,
                port=port,
                mode=mode,
                ignored=ignored,
                database_options=options,
                authentication=authentication,
            )
        )
        directory.chmod(0o755)
        super().__init__(port, [program, "--quiet", str(settings)], directory, **as_postgres())

    @property
    def url(self) -> str:
        return f"postgresql://postgres@127.0.0.1:{self.port}/postgres"

    def answers(self) -> bool:
        with contextlib.suppress(psycopg.OperationalError):
            psycopg.connect(self.url, connect_timeout=round(SOON), autocommit=True).close()
            return True
        return False
