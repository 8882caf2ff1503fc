"""Translates the socket URLs of django-environ and dj-database-url, which are the usual way to reach Cloud SQL.

django-environ puts the socket in the path: `postgres://app@//cloudsql/project:region:instance/shop`. dj-database-url
percent-encodes it as the host, as libpq does: `postgres://app@%2Fcloudsql%2Fproject%3Aregion%3Ainstance/shop`.
"""

import re
from urllib.parse import SplitResult, quote, unquote


def socket_path_to_host(parts: SplitResult) -> SplitResult:
    """Translate django-environ's form into libpq's. Raises ValueError if a Cloud SQL socket comes with a host."""
    directory, _, database = parts.path[1:].rpartition("/")
    socket = unquote(directory)
    if not socket.startswith("/") or "@" in directory:  # an @ ends a misplaced login
        return parts
    login, at, address = parts.netloc.rpartition("@")
    host, colon, port = address.partition(":")
    if host and socket.startswith("/cloudsql/"):
        raise ValueError(f"the socket {socket} is local. Remove the host {address}")
    if host:
        return parts  # a database's name may contain slashes
    host = quote(socket, safe="")
    return parts._replace(netloc=f"{login}{at}{host}{colon}{port}", path=f"/{database}")


def socket_host_to_option(parts: SplitResult) -> SplitResult:
    """Translate libpq's form into MySQL's `?socket=`. A port means nothing to a MySQL socket, and is dropped."""
    login, at, address = parts.netloc.rpartition("@")
    socket = unquote(re.sub(r":\d*$", "", address))
    if not socket.startswith("/"):
        return parts
    return parts._replace(netloc=login + at, query=f"socket={quote(socket)}&{parts.query}")
