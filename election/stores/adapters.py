"""The table of built-in stores. Any other URL scheme belongs to a plugin (see `plugins.py`)."""

from typing import NamedTuple


class Adapter(NamedTuple):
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
    "memcached": Adapter("memcached", "memcached://host:11211"),
    "memcacheds": Adapter("memcached"),
    "quorum+memcached": Adapter("quorum", "quorum+memcached://a,b,c"),
    "postgresql": Adapter("postgresql", "postgresql://user@host/database", has_extra=True),
    "postgres": Adapter("postgresql", has_extra=True),
    "mysql": Adapter("mysql", "mysql://user@host/database", has_extra=True),
    "mariadb": Adapter("mysql", has_extra=True),
    "redis": Adapter("redis", "redis://host/0", has_extra=True),
    "rediss": Adapter("redis", has_extra=True),
    "redis+unix": Adapter("redis", has_hosts=False, has_extra=True),
    "redis+sentinel": Adapter("redis", "redis+sentinel://a,b,c/mymaster", has_extra=True),
    "rediss+sentinel": Adapter("redis", has_extra=True),
    "etcd": Adapter("etcd", "etcd://a,b,c", has_extra=True),
    "etcds": Adapter("etcd", has_extra=True),
    "zookeeper": Adapter("zookeeper", "zookeeper://a,b,c", has_extra=True),
    "kubernetes": Adapter("kubernetes", "kubernetes://", has_hosts=False, has_extra=True),
    "sqlite": Adapter("sqlite", "sqlite:////var/lib/politics.db", has_hosts=False),
    "memory": Adapter("memory", "memory://", has_hosts=False),
}
"""The adapter for each URL scheme."""
