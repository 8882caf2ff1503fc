"""`RingServer` shares a tuple space on a port, and announces it on the local network."""

import logging
import secrets

from discovery.addresses import WILDCARD_HOSTS, configured_interfaces
from discovery.beacon import Beacon
from discovery.errors import MulticastUnavailable
from discovery.remote.client import Client
from discovery.remote.protocol import MAX_MESSAGE
from discovery.remote.security import TLS, Access, client_tls
from discovery.remote.server import Server
from discovery.rings.endpoint import RingEndpoint
from discovery.tuples.space import TupleSpace

__all__ = ["PORT", "RingServer"]

PORT = 7647
"""The default port. Rinda's rings have the same number, but in UDP and not in TCP, so both can run on a machine."""

OBJECT_ID = "ring"
"""The id in the address of every ring, so host and port are enough to find one."""

log = logging.getLogger(__name__)


class RingServer:
    """Shares a tuple space on a port, and announces it on the local network.

    It listens from `start` or `with` on, until `close`. Renewers in other processes have five seconds to answer.

    Args:
        space: the tuple space; by default a new one, which is closed with the server.
        port: the port; 0: any free one.
        host: the address of the interface to listen on, and to announce the ring on; by default those that
            `$POLITICS_INTERFACES` names, or all.
        access, tls, max_message: as for `remote.Server`.
        announce: whether to announce the ring. If that fails, a warning is logged.
    """

    def __init__(
        self,
        space: TupleSpace | None = None,
        port: int = PORT,
        *,
        host: str = "",
        access: Access | None = None,
        tls: TLS | None = None,
        max_message: int = MAX_MESSAGE,
        announce: bool = True,
    ) -> None:
        self.space = TupleSpace() if space is None else space
        self.identity = secrets.token_urlsafe(16)
        self._own_space = space is None
        self._announce, self._host = announce, host
        self._beacon: Beacon | None = None
        client = Client(tls=client_tls(tls), timeout=5.0, connect_timeout=2.0, server=lambda: self._server)
        self._server = Server(host, port, access=access, tls=tls, client=client, max_message=max_message)

    @property
    def port(self) -> int:
        """The port. After `start` it is the one that is used, also if you gave 0."""
        return self._server.port

    def start(self) -> "RingServer":
        """Listen, and announce the ring. Raise OSError if the port cannot be opened."""
        self._server.serve(RingEndpoint(self.space, self.identity), OBJECT_ID)
        if self._announce:
            self._beacon = Beacon(
                configured_interfaces([self._server.bound] if self._host not in WILDCARD_HOSTS else None)
            )
            try:
                self._beacon.start().announce("ring", {"port": str(self.port)}, port=self.port)
            except MulticastUnavailable as exc:
                log.warning("%r cannot announce itself, and is found by its host's name only: %s", self, exc)
        return self

    def close(self) -> None:
        """Stop at once. Waiting clients get an error."""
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
