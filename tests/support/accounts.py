"""An account whose password rotates, on PostgreSQL, MySQL or Redis, and a credential provider for it."""

import contextlib
import secrets
from pathlib import Path
from typing import Any

import pymysql

from tests.support.servers.redis import PERMISSIONS
from tests.support.waiting import SOON, until

SECRET_MARK = "hush-hush"
"""Starts every password, so that a test can search for any of them."""
PROVIDER = """
import secrets
import threading
from pathlib import Path

responds = threading.Event()
responds.set()
user = __name__

def password():
    if not responds.is_set():  # under gevent, only one thread may wait for an event
        responds.wait()
    return Path(__file__).with_suffix(".secret").read_text()

def wrong_token():
    return secrets.token_hex(16)

def hang():
    threading.Event().wait()

def user_and_password():
    return user, password()
"""


class Account:
    """A new user on a test server of this `kind`. Its provider is a module of the same name, in `folder`."""

    def __init__(self, kind: str, server: Any, folder: Path) -> None:
        self.kind = kind
        self.server = server
        self.user = f"app_{secrets.token_hex(4)}"
        self.secret_file = folder / f"{self.user}.secret"
        (folder / f"{self.user}.py").write_text(PROVIDER)
        database = self.user
        if kind == "postgresql":
            server.sql(f"CREATE ROLE {self.user} LOGIN")
            server.sql(f"CREATE DATABASE {database} OWNER {self.user}")
            self._require_postgresql_password()
        elif kind == "mysql":
            server.sql(f"CREATE USER {self.user}")
            server.sql(f"CREATE DATABASE {database}")
            server.sql(f"GRANT ALL ON {database}.* TO {self.user}")
        else:
            database = "0"
            server.client.execute_command("ACL", "SETUSER", self.user, "on", *PERMISSIONS.split())
        self.admin_url = server.url if kind == "redis" else server.url_of(database)
        """The same store, as a user whose connections are never cut."""
        self.option = f"credential_provider={self.user}:password"
        self.url = f"{kind}://{self.user}@{server.address}/{database}?timeout={SOON:g}&{self.option}"
        self.rotate()

    def _require_postgresql_password(self) -> None:
        rules = self.server.folder / "pg_hba.conf"
        rules.write_text(f"host all {self.user} 127.0.0.1/32 scram-sha-256\n{rules.read_text()}")
        loaded_at = self.server.sql("SELECT pg_conf_load_time()")
        self.server.sql("SELECT pg_reload_conf()")
        until(lambda: self.server.sql("SELECT pg_conf_load_time()") != loaded_at)

    def change_password(self) -> str:
        """Change the password on the server only, and return it. Like a token, it is not valid in a URL."""
        password = f"{SECRET_MARK}:/?&=%+ @{secrets.token_hex(64)}"
        if self.kind == "postgresql":
            self.server.sql(f"ALTER ROLE {self.user} PASSWORD '{password}'")
        elif self.kind == "mysql":
            self.server.sql(f"ALTER USER {self.user} IDENTIFIED BY '{password}'")
        else:
            self.server.client.execute_command("ACL", "SETUSER", self.user, "resetpass", f">{password}")
        return password

    def rotate(self) -> None:
        """Change the password on the server, then in the provider's file."""
        draft = self.secret_file.with_suffix(".draft")
        draft.write_text(self.change_password())
        draft.replace(self.secret_file)

    def failed_logins(self) -> int:
        """Return how many logins of this user have failed on Redis, or of any user on MariaDB."""
        if self.kind == "mysql":
            return int(self.server.sql("SHOW GLOBAL STATUS LIKE 'Access_denied_errors'")[0][1])
        entries = self.server.client.acl_log()
        return sum(int(entry["count"]) for entry in entries if entry["username"] == self.user)

    def cut_connections(self) -> None:
        if self.kind == "postgresql":
            self.server.sql(f"SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE usename = '{self.user}'")
        elif self.kind == "mysql":
            sessions = self.server.sql("SELECT id FROM information_schema.processlist WHERE user = %s", self.user)
            with self.server.connection() as connection:  # only one, because each loads the system's certificates
                for (session,) in sessions:
                    with contextlib.suppress(pymysql.MySQLError):  # it has just ended
                        connection.query(f"KILL {session}")
        else:
            self.server.client.execute_command("CLIENT", "KILL", "USER", self.user)
