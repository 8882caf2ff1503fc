"""The ZooKeeper store (3.5 or later). Start at `register.py`."""

from urllib.parse import SplitResult

from election.stores.connections.ensemble import parse_settings
from election.stores.zookeeper.register import ZooKeeperRegister

__all__ = ["ZooKeeperRegister", "connect"]

DEFAULT_PORT = 2181


def connect(parts: SplitResult, options: dict[str, str]) -> ZooKeeperRegister:
    """Return the register for `//[user:password@]host[:port][,host[:port]…][/prefix]`.

    Raises:
        ValueError: An address or option is invalid.
    """
    settings = parse_settings(parts, options, DEFAULT_PORT)
    if any(segment in ("", ".", "..") for segment in settings.prefix.split("/")):
        raise ValueError(f"/{settings.prefix} is not a valid znode path")
    return ZooKeeperRegister(settings)
