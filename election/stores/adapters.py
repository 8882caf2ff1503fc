"""The table of built-in stores. Any other URL scheme belongs to a plugin (see `plugins.py`)."""

from typing import NamedTuple


class StoreAdapter(NamedTuple):
    """What a built-in URL scheme stands for."""

    module: str
    """A module in `election.stores`, whose `__init__.py` must also import it under `TYPE_CHECKING`.

    Its `connect(parts, options)` takes the result of `urlsplit` and returns a register. It removes the options it
    recognizes from `options`, and raises ValueError for an invalid URL.
    """
    example: str = ""
    """A URL for error messages. A variant of another scheme has none."""
    has_hosts: bool = True
    """Whether the URL lists servers."""
    has_extra: bool = False
    """Whether its driver is optional, and installed by the extra with the module's name."""


ADAPTERS = {
    "memcached": StoreAdapter("memcached", "memcached://host:11211"),
    "memcacheds": StoreAdapter("memcached"),
    "quorum+memcached": StoreAdapter("quorum", "quorum+memcached://a,b,c"),
    "postgresql": StoreAdapter("postgresql", "postgresql://user@host/database", has_extra=True),
    "postgres": StoreAdapter("postgresql", has_extra=True),
    "mysql": StoreAdapter("mysql", "mysql://user@host/database", has_extra=True),
    "mariadb": StoreAdapter("mysql", has_extra=True),
    "redis": StoreAdapter("redis", "redis://host/0", has_extra=True),
    "rediss": StoreAdapter("redis", has_extra=True),
    "redis+unix": StoreAdapter("redis", has_hosts=False, has_extra=True),
    "redis+sentinel": StoreAdapter("redis", "redis+sentinel://a,b,c/mymaster", has_extra=True),
    "rediss+sentinel": StoreAdapter("redis", has_extra=True),
    "etcd": StoreAdapter("etcd", "etcd://a,b,c", has_extra=True),
    "etcds": StoreAdapter("etcd", has_extra=True),
    "zookeeper": StoreAdapter("zookeeper", "zookeeper://a,b,c", has_extra=True),
    "kubernetes": StoreAdapter("kubernetes", "kubernetes://", has_hosts=False, has_extra=True),
    "sqlite": StoreAdapter("sqlite", "sqlite:////var/lib/politics.db", has_hosts=False),
    "memory": StoreAdapter("memory", "memory://", has_hosts=False),
}
"""The adapter for each URL scheme."""
