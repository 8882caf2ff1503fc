"""The stores: `open_register(url)`, and an adapter for each kind of store, in a module or a folder of its own."""

import copyreg
import importlib
import re
from collections.abc import Callable
from typing import TYPE_CHECKING, Any
from urllib.parse import SplitResult, parse_qsl, urlencode, urlsplit
from weakref import finalize

from election.errors import BadStoreURL
from election.register import Register
from election.runtime.forks import no_fork
from election.stores.install_hints import install_command
from election.stores.passwords import describe_url_error as describe_url_error
from election.stores.passwords import redacted as redacted
from election.stores.placeholders import warn_of_placeholders, warn_once
from election.stores.urls import ignored_path, split_url, strip_quotes

if TYPE_CHECKING:  # PyInstaller and its like bundle what an `import` names, and nothing else
    from election.stores import etcd, memcached, memory, mysql, postgresql, quorum, redis, sqlite, zookeeper  # noqa: F401

__all__ = ["open_register"]

EXAMPLES = "memcached://10.0.0.5:11211, postgresql://user@10.0.0.5/database, redis://10.0.0.5/0, etcd://a,b,c, "
EXAMPLES += "zookeeper://a,b,c, mysql://user@10.0.0.5/database, sqlite:////var/lib/politics.db or memory://"
ADAPTERS = {
    "memcached": "memcached",
    "memcacheds": "memcached",
    "quorum+memcached": "quorum",
    "sqlite": "sqlite",
    "memory": "memory",
    "postgresql": "postgresql",
    "postgres": "postgresql",
    "redis": "redis",
    "rediss": "redis",
    "redis+unix": "redis",
    "etcd": "etcd",
    "etcds": "etcd",
    "zookeeper": "zookeeper",
    "mysql": "mysql",
    "mariadb": "mysql",
}
"""The module for each scheme of a URL. If you add one, import it above, too.

Its function `connect(parts, options)` returns the register for a URL that `urlsplit` has split. It removes the options
that it knows from `options`, and raises ValueError if the URL makes no sense.
"""
SAME = {
    "valkey": "redis",
    "valkeys": "rediss",
    "postgresql+psycopg": "postgresql",
    "postgresql+psycopg2": "postgresql",
    "postgresql+asyncpg": "postgresql",
    "mysql+pymysql": "mysql",
    "mysql+mysqldb": "mysql",
    "mariadb+pymysql": "mysql",
}
"""What Valkey and SQLAlchemy call the schemes of the same servers."""
WITHOUT_HOST = {"sqlite", "memory", "redis+unix"}
WITH_EXTRA = {"postgresql", "mysql", "redis", "etcd", "zookeeper"}
"""The modules that need a library which not everybody has. An extra of the same name installs it."""

_urls: dict[int, tuple[str, int | None]] = {}  # by `id`: a custom register may be unhashable
"""Whence each register comes: a URL, and which of its servers this is; None for the whole store."""


def open_register(url: str) -> Register:
    """Return the register behind a URL; nothing is connected yet.

    | URL | |
    |---|---|
    | `memcached://host[:port][,…]` | several servers share the names; `user:password@` before them; `///path.sock` |
    | `memcacheds://…` | the same with TLS; options `ca`, `cert`, `key` |
    | `quorum+memcached://a,b,c` | one register out of 3, 5, 7 or 9 memcacheds, of which a minority may fail |
    | `postgresql://user:password@host/database` | with all options of libpq |
    | `mysql://user:password@host/database` | also `mariadb://`; options `ca`, `cert`, `key`, `ssl`, `socket` |
    | `redis://user:password@host:port/db` | `rediss://…` with TLS, `redis+unix:///path?db=0` |
    | `etcd://a,b,c[/prefix]`, `etcds://…` | `user:password@` before them; options `ca`, `cert`, `key` |
    | `zookeeper://a,b,c[/prefix]` | the same |
    | `sqlite:///path` | relative; `sqlite:////absolute` or with `~` |
    | `memory://` | this process only |

    All but the last two have the option `timeout`, after `?`: the seconds that one answer may take (by default 0.5 or
    1). docs/stores.md has the rest.

    Raises:
        BadStoreURL: the URL is none of these, or its library is missing. The message names it, without its password.
    """
    try:
        parts = _split(url)
        options = dict(parse_qsl(parts.query, strict_parsing=True)) if parts.query else {}
    except (ValueError, TypeError, AttributeError) as exc:
        raise _bad(url, exc) from None
    module = ADAPTERS.get(parts.scheme, "")
    try:
        if not module:
            if not strip_quotes(url).strip():
                raise ValueError("it is empty, so check for an unset variable")
            if "://" not in url and re.search(r"[/\\]", url):
                raise ValueError(f"a file is written sqlite:///{url}")
            if "://" not in url and re.search(r":\d", url):
                raise ValueError(f"servers of memcached are written memcached://{url}")
            raise ValueError(f"nothing is known of {parts.scheme + '://' if parts.scheme else 'such an address'}")
        if parts.scheme == "redis+unix":
            warn_of_placeholders(url)
        with no_fork:  # here, so that you need, and pay for, only the one that you use
            adapter = importlib.import_module(f"election.stores.{module}")
        register: Register = adapter.connect(parts, options)
        if options:
            raise ValueError(f"unknown option {', '.join(options)}")
    except ValueError as exc:
        raise _bad(url, exc) from None
    except ImportError as exc:
        if module not in WITH_EXTRA:
            raise
        raise BadStoreURL(f"{redacted(url)!r} needs a library: {install_command(module)} ({exc})") from exc
    if path := ignored_path(parts):
        warn_once(
            f"The path {path} in {redacted(url)!r} is ignored: all clients of a memcached share the same groups. "
            "To separate environments, use different group names or servers"
        )
    for number, part in [*enumerate(getattr(register, "servers", ())), (None, register)]:
        _urls[id(part)] = url, number
        finalize(part, _urls.pop, id(part), None).atexit = False
        copyreg.pickle(type(part), _to_another_process)
    return register


def _split(url: str) -> SplitResult:
    """Return the parts of a URL. Raises ValueError, or another error if it is no text."""
    text = strip_quotes(url)
    typed, _, rest = text.partition(":")
    scheme = SAME.get(typed.strip().lower(), typed.strip().lower())
    if scheme in ADAPTERS and scheme not in WITHOUT_HOST:
        return split_url(f"{scheme}:{rest}")
    return urlsplit(text)


def store_kind(register: Register) -> str:
    """Return the kind of a store: the name of its adapter's module, such as `postgresql`."""
    return type(register).__module__.removeprefix(f"{__name__}.").partition(".")[0]


def _to_another_process(register: Register) -> tuple[Callable[..., Register], tuple[Any, ...]]:
    """Pickle or copy a register as its URL. The copy has connections of its own."""
    url, number = _urls.get(id(register), ("", None))
    if not url or url.startswith("memory:"):  # each process would have a store of its own, and a leader of its own
        what = "memory:// is of one process" if url else f"{register!r} stays in its process"
        raise TypeError(f"{what}: name a store that others reach, such as sqlite:///leases.db, by its URL")
    return (open_register, (url,)) if number is None else (_open_server, (url, number))


def _open_server(url: str, number: int) -> Register:
    store: Any = open_register(url)
    server: Register = store.servers[number]
    return server


def _bad(url: object, exc: Exception) -> BadStoreURL:
    return BadStoreURL(f"{redacted(url)!r} is no store URL: {describe_url_error(url, exc)}; try {EXAMPLES}")


def address_of(register: Register) -> str:
    """Return the URL of a store without its password, so that it may be shown; "" if it was not opened by a URL."""
    return str(redacted(_urls.get(id(register), ("", None))[0]))


def public_url(register: Register) -> str:
    """Return a store's URL without user, password or client-side options, so that it can be announced on the network.

    Return "" if the register was not opened from a URL, or if an unescaped `@` makes the end of the password ambiguous.
    """
    url, _ = _urls.get(id(register), ("", None))
    parts = _split(url)
    if parts.scheme == "sqlite":
        return f"sqlite:///{vars(register)['path']}"  # absolute, because other processes have other directories
    if not url or "@" in parts.path + parts.query + parts.fragment:
        return ""
    location = [
        (key, value) for key, value in parse_qsl(parts.query) if key in ("host", "port", "dbname", "db", "socket")
    ]
    query = f"?{urlencode(location, safe='/')}" if location else ""
    return f"{parts.scheme}://{parts.netloc.rpartition('@')[2]}{parts.path}{query}"


def ignored_path_of(register: Register) -> str:
    """Return the part of a store's URL that has no effect, such as `/staging` after a memcached host; "" if none."""
    url = _urls.get(id(register), ("", None))[0]
    return ignored_path(_split(url))
