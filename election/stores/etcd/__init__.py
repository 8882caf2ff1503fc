"""The etcd store (3.4 or later), through its HTTP gateway. Start at `register.py`."""

from dataclasses import replace
from urllib.parse import SplitResult

from election.stores.connections.ensemble import parse_settings
from election.stores.etcd.register import EtcdRegister

__all__ = ["EtcdRegister", "connect"]

DEFAULT_PORT = 2379


def connect(parts: SplitResult, options: dict[str, str]) -> EtcdRegister:
    """Return the register for `//[user:password@]host[:port][,host[:port]…][/prefix]`.

    Raises:
        ValueError: An address or option is invalid.
    """
    settings = parse_settings(parts, options, DEFAULT_PORT)
    secure = parts.scheme == "etcds"
    if settings.tls and not secure:
        raise ValueError("ca, cert and key require TLS. Use etcds://")
    return EtcdRegister(replace(settings, tls=secure))
