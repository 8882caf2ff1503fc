"""The MySQL store (MySQL 8.0 or MariaDB 10.5, or later). Start at `register.py`."""

from urllib.parse import SplitResult

from election.stores.ensemble import EnsembleSettings, parse_settings
from election.stores.mysql.register import MySQLRegister
from election.stores.urls import check_unix_sockets

__all__ = ["MySQLRegister", "access", "connect"]

DEFAULT_PORT = 3306
SSL_MODES = ("DISABLED", "PREFERRED", "REQUIRED", "VERIFY_CA", "VERIFY_IDENTITY")
"""Values of `ssl-mode`, with the same meanings as in the `mysql` client."""
OPTION_ALIASES = {"ssl_ca": "ca", "ssl_cert": "cert", "ssl_key": "key", "ssl_mode": "ssl-mode"}
"""SQLAlchemy's and PyMySQL's names for our options."""


def connect(parts: SplitResult, options: dict[str, str]) -> MySQLRegister:
    """Return the register for a URL. Raises ValueError if it is invalid."""
    return MySQLRegister(*access(parts, options))


def access(parts: SplitResult, options: dict[str, str]) -> tuple[EnsembleSettings, str, str]:
    """Parse `//[user:password@]host[:port][,host[:port]…][/database]` into (settings, socket path, SSL mode).

    Raises:
        ValueError: An address or option is invalid.
    """
    options.pop("charset", None)  # common in URLs, and irrelevant to binary columns
    for name in OPTION_ALIASES.keys() & options.keys():
        options[OPTION_ALIASES[name]] = options.pop(name)
    path, tls, mode = options.pop("socket", ""), options.pop("ssl", "false"), options.pop("ssl-mode", "").upper()
    if path:
        check_unix_sockets()
        userinfo, at, host = parts.netloc.rpartition("@")
        if host not in ("", "localhost"):
            raise ValueError(f"socket={path} is local. Remove the host {host}")
        parts = parts._replace(netloc=f"{userinfo}{at}localhost")
    if tls not in ("true", "false"):
        raise ValueError(f"ssl={tls} is invalid. Use true or false")
    if mode and mode not in SSL_MODES:
        raise ValueError(f"ssl-mode={mode} is invalid. Use one of {', '.join(SSL_MODES)}")
    settings = parse_settings(parts, options, DEFAULT_PORT)
    if "/" in settings.prefix:
        raise ValueError(f"{settings.prefix!r} is not a database name")
    if mode == "REQUIRED" and settings.ca:
        mode = "VERIFY_CA"
    return settings, path, mode or ("VERIFY_IDENTITY" if settings.tls or tls == "true" else "PREFERRED")
