"""Explains why a connection failed. Shared with the job queue.

libpq gives these errors no SQLSTATE, so their text is matched. A translated message does not match, and is retried.
"""

import os
import re
from collections.abc import Mapping
from typing import Any

from election.stores.connections.failed_logins import RDS_PROXY_WRONG_PASSWORD

_SERVER_MESSAGE = re.compile(r"\b(?:FATAL|ERROR): (.*)", re.S)
_BAD_LOGIN = re.compile(rf"authentication failed|no pg_hba\.conf entry|does not exist|{RDS_PROXY_WRONG_PASSWORD}")
_ABOUT_OPTIONS = re.compile(r"startup (?:parameter|option)|\boptions\b(?!=)", re.I)
"""PgBouncer says "unsupported startup parameter", and RDS Proxy "command-line options". Neon recommends `options=`."""
_INVALID_SETTING = re.compile(
    # From the server
    r"(?:unrecognized|invalid) configuration parameter|invalid value for parameter|valid range for parameter"
    r'|parameter "[\w.]+" (?:cannot be|requires)|permission denied to set|invalid command-line argument'
    r"|requires a value|conversion between \w+ and \w+ is not supported"
    # From libpq and psycopg
    r'|invalid "?\w+"? value|invalid port number|could not match \d+ |service (?:file )?"[^"]*" not found'
    r"|weak sslmode|invalid SSL protocol version range"
)
_SETTING_VARIABLES = (
    *("PGOPTIONS", "PGTZ", "PGDATESTYLE", "PGCLIENTENCODING", "PGSERVICE", "PGSERVICEFILE", "PGPORT"),
    *("PGSSLMODE", "PGGSSENCMODE", "PGCHANNELBINDING", "PGTARGETSESSIONATTRS"),
)


def describe_endpoint(settings: Mapping[str, Any]) -> str:
    """Return `host:port/database` for messages."""

    def setting(name: str, variable: str) -> object:
        return settings.get(name, os.environ.get(variable))

    host = setting("host", "PGHOST") or setting("hostaddr", "PGHOSTADDR") or "localhost"
    port = setting("port", "PGPORT") or 5432
    database = setting("dbname", "PGDATABASE") or ""
    return f"{host}:{port}/{database}"


def hosts_in(settings: Mapping[str, Any]) -> list[str]:
    """Return the names, addresses and socket directories that libpq connects to. A service's are unknown."""
    hosts = settings.get("hostaddr") or settings.get("host")
    if not hosts and (settings.get("service") or os.environ.get("PGSERVICE")):
        return []
    hosts = hosts or os.environ.get("PGHOSTADDR") or os.environ.get("PGHOST") or ""
    return [host or "localhost" for host in hosts.split(",")]


def describe_user(settings: Mapping[str, Any]) -> str:
    """Return the user that libpq logs in as, or the service that may name one. It is empty for libpq's default."""
    if settings.get("user"):
        return str(settings["user"])
    if settings.get("service"):
        return f"service={settings['service']}"
    return os.environ.get("PGUSER", "")


def _server_objection(error: str) -> str:
    """Return the server's message in `error`, or "" if it has sent none or has rejected the login."""
    message = _SERVER_MESSAGE.search(error)
    if not message or _BAD_LOGIN.search(error):
        return ""
    return message[1]


def may_reject_options(error: str) -> bool:
    """Return whether libpq's `options` may be why the server refused the connection."""
    return bool(_server_objection(error))


def rejects_options(error: str) -> bool:
    """Return whether a pooler says that it does not accept libpq's `options`."""
    return bool(_ABOUT_OPTIONS.search(_server_objection(error)))


def advice_on_settings(error: str, settings: Mapping[str, Any]) -> str | None:
    """Return the fix if `error` is about a setting that will never be accepted, or else None."""
    if rejects_options(error):
        source = "options= in the URL"
        if "options" not in settings and os.environ.get("PGOPTIONS"):
            source = "$PGOPTIONS"
        return f"connection poolers reject {source}. Use ALTER ROLE … SET instead"
    if _INVALID_SETTING.search(error):
        sources = ["the URL", *(f"${name}" for name in _SETTING_VARIABLES if os.environ.get(name))]
        return f"correct this setting in {' or '.join(sources)}"
    return None
