"""The default client and the default server of a process, which `connect` and `serve` use."""

import threading
from typing import Any

from discovery.remote.address import Address
from discovery.remote.client import Client
from discovery.remote.proxy import Proxy
from discovery.remote.server import Server
from election.runtime.forks import call_after_fork

__all__ = ["connect", "default_client", "default_server", "serve"]


def serve(target: Any, name: str | None = None) -> str:
    """Serve an object on this process's default server, and return its address; see `Server.serve`.

    The server listens on all interfaces from its first use on. For an access list, TLS or a port of your choice, make a
    `Server` of your own.
    """
    return default_server().serve(target, name)


def connect(address: Address | str) -> Proxy:
    """Return a proxy for the object at that address. It uses no TLS, and calls may take for ever.

    Raises:
        BadAddress: the text is not an address.
    """
    return default_client.proxy(address)


def default_server() -> Server:
    """Return the server that `serve` uses. It also serves the objects that the default client sends by reference."""
    global _default_server
    with _lock:
        if _default_server is None:
            _default_server = Server(client=default_client)
        return _default_server


def _in_child() -> None:
    global _default_server, _lock
    _default_server, _lock = None, threading.Lock()


class _DefaultClient(Client):
    """Is pickled by its name. So a proxy that uses it can be given to a process of `multiprocessing`."""

    def __reduce__(self) -> str:
        return "default_client"


_lock = threading.Lock()
_default_server: Server | None = None
default_client: Client = _DefaultClient(server=default_server)
"""The client that `connect` uses. It uses no TLS, and calls may take for ever."""
call_after_fork(_in_child)
