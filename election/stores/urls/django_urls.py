"""Translates the socket URLs of django-environ and dj-database-url, which are the usual way to reach Cloud SQL.

django-environ puts the socket in the path: `postgres://app@//cloudsql/project:region:instance/shop`. dj-database-url
percent-encodes it as the host, as libpq does: `postgres://app@%2Fcloudsql%2Fproject%3Aregion%3Ainstance/shop`.
"""

import re
from urllib.parse import SplitResult, quote, unquote

_CLOUD_SQL_INSTANCE = re.compile(r"[^:]+(:[^:]+){2,3}")
"""`project:region:instance`. A project may have a domain, as in `example.com:project`."""
_LOCATION_OPTIONS = ("host=", "hostaddr=", "service=", "dbname=")


def socket_path_to_host(parts: SplitResult) -> SplitResult:
    """Translate django-environ's form into libpq's. Raises ValueError if the socket comes with a host.

    To libpq the whole path is a database's name, which may contain slashes. That reading stays, unless the path names
    a Cloud SQL instance and no option selects the server or the database.
    """
    directory, _, database = parts.path[1:].rpartition("/")
    if not directory.startswith("/") or "@" in directory:  # an @ ends a misplaced login
        return parts
    socket = unquote(directory)
    names_instance = _CLOUD_SQL_INSTANCE.fullmatch(socket.rpartition("/")[2])
    has_location_option = any(option.startswith(_LOCATION_OPTIONS) for option in parts.query.split("&"))
    if not names_instance or has_location_option:
        return parts
    login, at, address = parts.netloc.rpartition("@")
    host, colon, port = address.partition(":")
    if host:
        raise ValueError(f"the socket {socket} is local. Remove the host {address}")
    host = quote(socket, safe="")
    return parts._replace(netloc=f"{login}{at}{host}{colon}{port}", path=f"/{database}")


def socket_host_to_option(parts: SplitResult) -> SplitResult:
    """Translate libpq's form into MySQL's `?socket=`. A port means nothing to a MySQL socket, and is dropped."""
    login, at, address = parts.netloc.rpartition("@")
    socket = unquote(re.sub(r":\d*$", "", address))
    if not socket.startswith("/"):
        return parts
    return parts._replace(netloc=login + at, query=f"socket={quote(socket)}&{parts.query}")
