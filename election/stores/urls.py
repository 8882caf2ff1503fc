"""Parts of URLs that several stores read, and hosts as people type them."""

import ipaddress
import logging
import math
import os
import re
import socket
from collections.abc import Iterable
from urllib.parse import SplitResult, urlsplit

from election.durations import parse_duration
from election.stores.passwords import NOT_A_URL, PASSWORD_KEY
from election.stores.passwords import UNESCAPED as UNESCAPED
from election.stores.placeholders import warn_of_placeholders

log = logging.getLogger("election")

HOSTNAME_MISMATCH_HINT = (
    "its certificate does not name this host: write the one that it names, or ssl-mode=VERIFY_CA for a MySQL that has "
    "made its certificate itself"
)
POOLER_OPTIONS_HINT = "a pooler takes no options= in the URL: for a schema write ALTER ROLE … SET search_path = …"
"""What to do about these errors of databases. Leases and jobs say the same."""

SECURE = {"memcacheds", "etcds", "rediss"}
"""The schemes that mean TLS."""

_VARIABLE = re.compile(r"\$(?:\{[^}]*\}|\([^)]*\)|\w*)|\{\{.*?\}\}|<[\w -]+>|%[A-Za-z]\w*%(?![\w%])")
"""A variable without its value: `$HOST`, `${HOST}`, `$(HOST)`, `{{ host }}`, `<host>` or `%HOST%`."""
_SCHEME = re.compile(r"(?<![^\s,;])([\w+]+)://([^\s,;/]*)(?:/(?=[\s,;]))?")
"""A host with a scheme of its own, such as `http://host:port`, and the `/` after it if another host follows."""
_KIND = re.compile(r"(?<![^\s,;])(?:memcached|inet|tcp):(?!\d+:)(?=[^\s,;/]+:\d)|^unix:(?=/)")
"""What other libraries put before `host:port` or the path of a socket. `memcached:11211` is a host of that name."""

_ANY_NODE = re.compile(r"[\w-]+\.\w+\.cfg\.(?!\d+\.)[\w.-]+\.amazonaws\.com")
"""The address of a whole ElastiCache cluster of memcacheds. The addresses of its nodes have a number after `cfg`."""
_SERVERLESS = re.compile(r"[\w.-]+\.serverless\.\w+\.cache\.amazonaws\.com", re.I)
"""The address of a serverless ElastiCache. It may spread its keys over several servers at any time."""


def strip_quotes(text: str) -> str:
    """Return a text without the quotation marks around it. `docker run --env-file` passes them on, for example."""
    whole = text.strip()
    return whole[1:-1].strip() if len(whole) > 1 and whole[0] == whole[-1] and whole[0] in "\"'" else text


def split_url(url: str) -> SplitResult:
    """Return the parts of the URL of a server. Its hosts get one form, `host:port,host:port`.

    Names are divided among servers by their addresses. So two ways to write the same hosts must become one, on each
    machine.

    Raises:
        ValueError: it is unclear which hosts are meant. The message says what to write.
    """
    scheme, _, rest = url.partition(":")
    if not rest.startswith("//"):
        if not re.match(r"(?!\d+:)[^\s,;/]+:\d", rest):
            raise ValueError(f"write {scheme}://host:port")
        rest = f"//{rest}"
    found = re.fullmatch(r"//([^/?#]*@)?([^?#]*)(.*)", rest, re.S)
    assert found
    netloc, slash, path = _in_one_form(found[2], scheme.strip().lower()).partition("/")
    first, comma, more = netloc.partition(",")
    # Alone, since Python 3.14 refuses some lists in which there is an IPv6 address.
    parts = urlsplit(f"{scheme}://{found[1] or ''}{first}{slash}{path}{found[3]}")
    warn_of_placeholders(url)
    return parts._replace(netloc=f"{parts.netloc}{comma}{more}")


def _in_one_form(typed: str, scheme: str) -> str:
    """Return the hosts and the path of a URL, with commas between the hosts, and nothing before them."""

    def bare(found: re.Match[str]) -> str:
        if found[1] == "https" and f"{scheme}s" in SECURE:
            raise ValueError(f"with TLS it is {scheme}s://host:port")
        if found[1] not in ({scheme, "https"} if scheme in SECURE else {scheme, "http", "tcp"}):
            raise ValueError(f"{found[1]}:// is no server for {scheme}://: name it alone, with store= or --store")
        if "@" in found[2]:
            raise ValueError("user:password@ comes once, before the first host")
        return found[2]

    # `host,password=…` or `/app;password=…` would become a host or database name, which errors quote.
    if PASSWORD_KEY.search(re.sub(r"/[^;&,\s]*", "", typed)):
        raise ValueError(NOT_A_URL)
    plain = _KIND.sub("", _SCHEME.sub(bare, typed))
    hosts, slash, path = plain.partition("/")
    if plain != typed and re.search(r"[\s,;]", path):
        raise ValueError("the path comes once, after the last host")
    if variable := _VARIABLE.search(hosts):
        raise ValueError(f"the variable {variable[0]} was not replaced by its value")
    hosts = re.sub(r"(?<![^\s,;])[\"']|[\"'](?![^\s,;])", "", hosts).strip().rstrip(" \t\r\n,;")
    if re.search(r"\s\d+\b(?![.:-])", hosts):
        raise ValueError(f"{hosts!r} is not host:port")
    if "memcached" in scheme and (spread := _SERVERLESS.search(hosts)):
        raise ValueError(f"{spread[0]} may be several servers: make a cluster of nodes, and name each node")
    if whole := _ANY_NODE.search(hosts):
        log.warning(
            "%s leads to any node of its cluster. If there are several, two workers may lead: name each node instead",
            whole[0],
        )
    return re.sub(r"\s*[,;]\s*|\s+", ",", hosts) + slash + path


def ignored_path(parts: SplitResult) -> str:
    """Return the path and fragment after the hosts of a memcached URL. They have no effect on the keys."""
    if "memcached" not in parts.scheme or not parts.netloc.rpartition("@")[2]:
        return ""
    path = parts.path.rstrip("/") + (f"#{parts.fragment}" if parts.fragment else "")
    return "/***" if "@" in path else path  # the rest of an unescaped password


def address(text: str, default_port: int) -> tuple[str, int]:
    """Return the host and the port of `host[:port]`. An IPv6 address is in brackets.

    Raises:
        ValueError: `text` is not of this form.
    """
    host, colon, port = text.strip().rpartition(":") if not text.endswith("]") else (text, "", "")
    if not colon:
        host, port = text.strip(), str(default_port)
    host = host.removeprefix("[").removesuffix("]")
    if not host or not port.isdecimal() or not 0 < int(port) < 65536 or (":" in host and not _is_ipv6(host)):
        raise ValueError(f"{text!r} is not host:port" + ("" if text else ": is a variable empty?"))
    return host, int(port)


def _is_ipv6(host: str) -> bool:
    try:
        return ipaddress.ip_address(host).version == 6
    except ValueError:
        return False


def check_local_sockets() -> None:
    """Raise ValueError on Windows, where Python has no Unix sockets."""
    if not hasattr(socket, "AF_UNIX"):
        raise ValueError("Python has no sockets with a path on Windows: name host and port")


def pop_files(options: dict[str, str], names: Iterable[str] = ("ca", "cert", "key")) -> dict[str, str | None]:
    """Remove the options for TLS that name files, and return them; each is None if it is not there.

    Raises:
        ValueError: there is no such file.
    """
    files = {name: options.pop(name, None) for name in names}
    for name, path in files.items():
        if path and not os.path.isfile(path):
            raise ValueError(f"{name}={path} is no file")
    return files


def pop_timeout(options: dict[str, str], default: float) -> float:
    """Remove the option `timeout`, and return its seconds.

    Raises:
        ValueError: it is no number of seconds, or not between 0 and 60.
    """
    text = options.pop("timeout", str(default))
    try:
        timeout = parse_duration(text, "timeout")
    except ValueError:
        timeout = math.nan
    if not 0 < timeout <= 60:
        raise ValueError(f"timeout={text} is not a number of seconds between 0 and 60")
    return timeout
