"""Translates the parts of a database URL that SQLAlchemy reads differently from libpq.

A URL with a driver, such as `postgresql+psycopg://`, follows SQLAlchemy's rules. A plain `postgresql://` may be meant
for either, so it follows libpq's rules, except where they give a useless result.

A URL is rejected if it could work under both sets of rules and reach different tables. Its leases may be stored under
either reading, and choosing the wrong one would elect a second leader.
"""

import os
import re
from urllib.parse import SplitResult, quote, unquote

DEFAULT_PORT = "5432"

_HOST_WITH_PORT = re.compile(r"([\w.-]+):(\d*)")
_LISTED_HOST_WITH_PORT = re.compile(r"([^:]*):(\d*)")
"""In a list, the host may also be a socket's directory, or empty."""
_PLUS_BETWEEN_OPTIONS = re.compile(r"(?:^|%20| )-c\+|\+-[c-]|(?:\\|%5[Cc])\+")
"""Matches a `+` that must stand for a space: after `-c`, before the next option, or after a backslash.

For example, it matches `-c+search_path=shop`, but not `--timezone=Etc/GMT+3`.
"""
_PATH_INSIDE_FREE_TEXT = re.compile(r"(?<!\S)(?:-c ?|--)(?:application[_-]name|\w+\.[\w.]+)=\S*?search[_-]path=", re.I)
"""Matches a search path that libpq's reading turns into part of another setting, whose value may be any text.

For example, `--application_name=web+--search_path=shop` connects without an error, with a long application name and
the default search path.
"""
_SELECTS_DATA = ("host", "dbname", "user", "service")
_MAY_CONTAIN_EQUALS = ("options", "password", "sslpassword")
"""In any other value, libpq is right to reject an `=`: a mistyped `&` may hide `sslmode`."""

_LOGIN = re.compile(r"//[^:/?#@\[]*:(?P<password>[^@]*)@[^@?]*(?:\?|\Z)")
"""`//user:password@`, with no other @ before the options."""
_PORT_AND_PATH = re.compile(r"\d*(?:,[^/]*)?/")
"""Matches a supposed password that may be a port, further hosts and a path, such as `5432/shop`."""
_SPECIAL_IN_PASSWORD = re.compile(r"[/?#\[\]]|%(?![0-9A-Fa-f]{2})")


def escape_password(text: str) -> str:
    """Percent-encode the password in `//user:password@host…`, for PostgreSQL or MySQL.

    A password may therefore contain an unescaped `/ ? # [ ]`, an inner space or a stray `%`. The user must still encode
    `@`, and a space at either end.

    The text is returned unchanged if `user:password` could also be a host with its port and more, as in
    `//db:5432/shop?user=me@corp`.
    """
    login = _LOGIN.match(text)
    if not login:
        return text
    password = login["password"]
    may_end_in_option = "=" in password.partition("?")[2]
    if may_end_in_option or _PORT_AND_PATH.match(password):
        return text
    escaped = _SPECIAL_IN_PASSWORD.sub(lambda special: quote(special[0], safe=""), password)
    start, end = login.span("password")
    return text[:start] + _escape_spaces(escaped) + text[end:]


def for_libpq(parts: SplitResult, *, names_driver: bool) -> SplitResult:
    """Return the URL as libpq must get it.

    Raises:
        ValueError: The URL is ambiguous.
    """
    fields = []
    for field in filter(None, parts.query.split("&")):
        name, equals, value = field.partition("=")
        value = _escape_spaces(_decode_plus(name, value, names_driver=names_driver))
        if name in _MAY_CONTAIN_EQUALS:
            value = value.replace("=", "%3D")
        fields.append(name + equals + value)
    if names_driver:
        _check_shared_port(parts.netloc.rpartition("@")[2], fields)
    fields = _join_hosts(fields, names_driver=names_driver)
    return parts._replace(path=_escape_spaces(parts.path), query="&".join(fields))


def _escape_spaces(text: str) -> str:
    """Percent-encode the spaces between words, which libpq rejects. It trims the others."""
    words = text.strip(" \t\r\n")
    return text.replace(words, words.replace(" ", "%20"), 1)


def _decode_plus(name: str, value: str, *, names_driver: bool) -> str:
    """Replace each `+` that stands for a space, as it does in the URLs that SQLAlchemy writes."""
    if "+" not in value:
        return value
    if name == "options":
        return _decode_plus_in_options(value)
    if not names_driver:
        return value
    if name in _SELECTS_DATA:
        raise ValueError(f"a + in {name}= is ambiguous. Write %2B for a plus sign, or %20 for a space")
    return value.replace("+", "%20")


def _decode_plus_in_options(value: str) -> str:
    """Replace every `+` in the value of `options=` if any of them must stand for a space."""
    if not _PLUS_BETWEEN_OPTIONS.search(value):
        return value
    if _PATH_INSIDE_FREE_TEXT.search(unquote(value)):
        raise ValueError(
            "a + in options= is ambiguous: libpq does not read it as a space, and ignores the search_path. Remove "
            "the search_path to keep any existing tables, or write %20 to use that schema"
        )
    return value.replace("+", "%20")


def option_values(fields: list[str], name: str) -> list[str]:
    """Return the decoded values of the option `name` among a URL's `name=value` fields, in order."""
    return [unquote(field.partition("=")[2]) for field in fields if field.startswith(f"{name}=")]


def _check_shared_port(address: str, fields: list[str]) -> None:
    """Raise ValueError if SQLAlchemy and libpq would give a comma-separated list of hosts different ports."""
    host_options = option_values(fields, "host")
    if option_values(fields, "port") or len(host_options) > 1:
        return
    *first_hosts, last_host = address.split(",")
    given = re.search(r":(\d+)$", last_host)
    port = given[1] if given else os.environ.get("PGPORT")
    if host_options:
        # In `//:5433/shop?host=a,b`, libpq uses 5433 for both hosts, and SQLAlchemy uses the default port.
        is_ambiguous_list = "," in host_options[0]
    else:
        # In `//a,b:5433/shop`, SQLAlchemy uses 5433 for both hosts, and libpq uses the default port for `a`.
        # Only libpq can read `//a:5432,b:5433/shop`, so that is not ambiguous.
        first_hosts_have_port = any(re.search(r":\d+$", host) for host in first_hosts)
        is_ambiguous_list = bool(first_hosts) and not first_hosts_have_port
    if is_ambiguous_list and port and port != DEFAULT_PORT:
        source = "the port" if given else "$PGPORT"
        raise ValueError(
            f"it is ambiguous whether {source} applies to every host. List all hosts with their ports, as in "
            "host=a,b&port=5432,5433"
        )


def _join_hosts(fields: list[str], *, names_driver: bool) -> list[str]:
    """Translate SQLAlchemy's `host=a:1&host=b:2` into libpq's `host=a,b&port=1,2`. libpq would keep only the last."""
    entries = option_values(fields, "host")
    has_ports = any(map(_HOST_WITH_PORT.fullmatch, entries))
    if len(entries) < 2 and not has_ports:
        return fields
    is_for_sqlalchemy = names_driver or has_ports
    if not is_for_sqlalchemy or option_values(fields, "port") or "" in entries:
        raise ValueError("host= is ambiguous. List all hosts at once, as in host=a,b&port=5432,5433")
    hosts = []
    ports = []
    for entry in entries:
        match = _LISTED_HOST_WITH_PORT.fullmatch(entry)
        if match:
            hosts.append(quote(match[1]))
            ports.append(match[2])
        else:
            hosts.append(quote(entry))
            ports.append("")
    joined = [field for field in fields if field.partition("=")[0] != "host"]
    joined.append(f"host={','.join(hosts)}")
    if ports != [""]:  # for a single `host=a:`, add no empty `port=`, so that the URL's own port applies
        joined.append(f"port={','.join(ports)}")
    return joined
