"""The server that hosts a ring."""

import secrets

from discovery.addresses import WILDCARD_HOSTS, configured_interfaces
from discovery.beacon import Beacon
from discovery.errors import MulticastUnavailable
from discovery.loggers import guarded_logger
from discovery.remote.access.security import TLS, Access, client_tls
from discovery.remote.access.shared_key import KeySetting
from discovery.remote.client import Client
from discovery.remote.protocol import MAX_MESSAGE
from discovery.remote.serving.server import Server
from discovery.rings.endpoint import RingEndpoint
from discovery.tuples.space import TupleSpace

__all__ = ["PORT", "RingServer"]

PORT = 7647
"""The default TCP port. Rinda uses the same number over UDP, so both can run on one host."""

OBJECT_ID = "ring"
"""Every ring has this object ID, so a host and port are enough to address one."""

log = guarded_logger(__name__)


class RingServer:
    """Serves a tuple space on a port and announces it over mDNS, from `start` or `with` until `close`.

    Remote renewers have five seconds to respond.

    Args:
        space: the tuple space. By default the server creates one, and closes it on `close`.
        port: the port to bind, or 0 for any.
        host: the address to bind and announce on. Default: `$POLITICS_INTERFACES`, or all interfaces.
        access, tls, shared_key, max_message: see `remote.Server`.
        announce: whether to announce the ring. A failure to announce only logs a warning.
    """

    def __init__(
        self,
        space: TupleSpace | None = None,
        port: int = PORT,
        *,
        host: str = "",
        access: Access | None = None,
        tls: TLS | None = None,
        shared_key: KeySetting = None,
        max_message: int = MAX_MESSAGE,
        announce: bool = True,
    ) -> None:
        self.space = TupleSpace() if space is None else space
        self.identity = secrets.token_urlsafe(16)
        self._own_space = space is None
        self._announce = announce
        self._host = host
        self._beacon: Beacon | None = None
        client = Client(
            tls=client_tls(tls), shared_key=shared_key, timeout=5.0, connect_timeout=2.0, server=lambda: self._server
        )
        self._server = Server(
            host, port, access=access, tls=tls, shared_key=shared_key, client=client, max_message=max_message
        )

    @property
    def port(self) -> int:
        """The port. After `start`, this is the bound port even if you passed 0."""
        return self._server.port

    def start(self) -> "RingServer":
        """Listen, and announce the ring. Raise OSError if the port cannot be opened."""
        self._server.serve(RingEndpoint(self.space, self.identity), OBJECT_ID)
        if self._announce:
            interfaces = None if self._host in WILDCARD_HOSTS else [self._server.bound]
            self._beacon = Beacon(configured_interfaces(interfaces))
            try:
                self._beacon.start().announce("ring", {"port": str(self.port)}, port=self.port)
            except MulticastUnavailable as exc:
                log.warning("%r cannot announce itself, so clients must specify its host: %s", self, exc)
        return self

    def close(self) -> None:
        """Stop immediately. Waiting clients get an error."""
        if self._beacon is not None:
            self._beacon.close()
        self._server.close()
        if self._own_space:
            self.space.close()

    def __enter__(self) -> "RingServer":
        return self.start()

    def __exit__(self, *exc: object) -> None:
        self.close()

    def __repr__(self) -> str:
        return f"<RingServer on port {self.port} of {self.space!r}>"
