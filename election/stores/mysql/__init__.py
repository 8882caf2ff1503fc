"""The MySQL store (MySQL 8.0 or MariaDB 10.5, or later). Start at `register.py`."""

from urllib.parse import SplitResult

from election.stores.connections.credentials import pop_login_source
from election.stores.connections.ensemble import EnsembleSettings, parse_settings
from election.stores.mysql.register import MySQLRegister
from election.stores.urls.parsing import check_unix_sockets

__all__ = ["MySQLRegister", "access", "connect"]

DEFAULT_PORT = 3306


def connect(parts: SplitResult, options: dict[str, str]) -> MySQLRegister:
    """Return the register for a URL. Raises ValueError if it is invalid."""
    settings, path, mode = access(parts, options)
    return MySQLRegister(settings, path, mode, pop_login_source(options))


def access(parts: SplitResult, options: dict[str, str]) -> tuple[EnsembleSettings, str, str]:
    """Parse `//[user:password@]host[:port][,host[:port]…][/database]` into (settings, socket path, SSL mode).

    The options are those that `with_own_options` returns. SSL modes mean the same as in the `mysql` client.

    Raises:
        ValueError: An address or option is invalid.
    """
    path = options.pop("socket", "")
    tls = options.pop("ssl", "false")
    mode = options.pop("ssl-mode", "PREFERRED")
    if path:
        check_unix_sockets()
        userinfo, at, host = parts.netloc.rpartition("@")
        if host not in ("", "localhost"):
            raise ValueError(f"socket={path} is local. Remove the host {host}")
        parts = parts._replace(netloc=f"{userinfo}{at}localhost")
    if tls != "false":  # `with_own_options` has already turned a true value into an ssl-mode
        raise ValueError(f"ssl={tls} is invalid. Use true or false")
    settings = parse_settings(parts, options, DEFAULT_PORT)
    if "/" in settings.prefix:
        raise ValueError(f"{settings.prefix!r} is not a database name")
    if mode == "DISABLED" and settings.tls:
        raise ValueError("ssl-mode=DISABLED conflicts with ca=, cert= and key=. Keep one")
    if mode == "PREFERRED" and settings.tls:
        mode = "VERIFY_IDENTITY"
    if mode == "REQUIRED" and settings.ca:
        mode = "VERIFY_CA"
    return settings, path, mode
