"""The process-wide default client and server, used by `connect` and `serve`."""

import threading
from typing import Any

from discovery.remote.address import Address
from discovery.remote.client import Client
from discovery.remote.proxy import Proxy
from discovery.remote.server import Server
from election.runtime.forks import call_after_fork

__all__ = ["connect", "default_client", "default_server", "serve"]


def serve(target: Any, name: str | None = None) -> str:
    """Serve an object on the default server and return its address. See `Server.serve`.

    The default server starts on first use and listens on all interfaces. Create your own `Server` to set an access
    list, TLS or a port.
    """
    return default_server().serve(target, name)


def connect(address: Address | str) -> Proxy:
    """Return a proxy for the object at `address`, with no TLS and no call timeout.

    Raises:
        BadAddress: `address` is malformed.
    """
    return default_client.proxy(address)


def default_server() -> Server:
    """Return the server behind `serve`, which also serves objects that the default client passes by reference."""
    global _default_server
    with _lock:
        if _default_server is None:
            _default_server = Server(client=default_client)
        return _default_server


def _reset_after_fork() -> None:
    global _default_server, _lock
    _default_server, _lock = None, threading.Lock()


class _DefaultClient(Client):
    """Pickles by name, so its proxies can be passed to `multiprocessing` workers."""

    def __reduce__(self) -> str:
        return "default_client"


_lock = threading.Lock()
_default_server: Server | None = None
default_client: Client = _DefaultClient(server=default_server)
"""The client behind `connect`. It has no TLS and no call timeout."""
call_after_fork(_reset_after_fork)
