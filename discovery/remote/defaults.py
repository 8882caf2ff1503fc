"""The process-wide default client and server, used by `connect` and `serve`."""

from typing import Any

from discovery.remote.address import Address
from discovery.remote.client import Client
from discovery.remote.per_process import once_per_process
from discovery.remote.proxy import Proxy
from discovery.remote.serving.server import Server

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


@once_per_process
def default_server() -> Server:
    """Return the server behind `serve`, which also serves objects that the default client passes by reference."""
    return Server(client=default_client)


class _DefaultClient(Client):
    """Pickles by name, so its proxies can be passed to `multiprocessing` workers."""

    def __reduce__(self) -> str:
        return "default_client"


default_client: Client = _DefaultClient(server=default_server)
"""The client behind `connect`. It has no TLS and no call timeout."""
