"""Runs the dashboard's web server in a background thread.

At the connection limit, a new connection evicts the oldest. Slow or idle clients therefore cannot lock operators out,
and no timeouts are needed.
"""

import asyncio
import contextlib
import socket
import threading
from collections.abc import Iterator

import uvicorn
from uvicorn.protocols.http.h11_impl import H11Protocol

from election.runtime.host_names import check_host_name
from politics.ops.dashboard.app import Dashboard

MAX_CONNECTIONS = 64
"""An evicted browser reconnects automatically."""
SHUTDOWN_TIMEOUT_SECONDS = 2.0
HEADERS = {
    "Cache-Control": "no-cache",
    "Content-Security-Policy": "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; "
    "connect-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'; "
    "require-trusted-types-for 'script'",
    "Cross-Origin-Resource-Policy": "same-origin",
    "Referrer-Policy": "no-referrer",
    "X-Content-Type-Options": "nosniff",
}
"""Sent with every response. They forbid external resources and framing."""


class _Connection(H11Protocol):
    """A connection that evicts the oldest one when the limit is exceeded.

    uvicorn's own `limit_concurrency` rejects the newest instead. `connections` is its set of all open connections.
    """

    opened_at = 0.0

    def connection_made(self, transport: asyncio.Transport) -> None:  # type: ignore[override]
        super().connection_made(transport)
        self.opened_at = self.loop.time()
        if len(self.connections) > MAX_CONNECTIONS:
            oldest = min(self.connections, key=lambda connection: getattr(connection, "opened_at", 0.0))
            self.connections.discard(oldest)
            oldest.transport.abort()


@contextlib.contextmanager
def serving(dashboard: Dashboard, host: str, port: int) -> Iterator[int]:
    """Serve the dashboard for the duration of the block, and yield the port.

    Args:
        dashboard: The application.
        host: The IPv4 or IPv6 address to listen on.
        port: The port; 0 picks a free one.

    Raises:
        OSError: The address cannot be bound.
    """
    check_host_name(host)
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    listener = socket.create_server((host, port), family=family)
    config = uvicorn.Config(
        dashboard.app,
        http=_Connection,
        loop="asyncio",
        ws="none",
        backlog=MAX_CONNECTIONS,  # limits how many are accepted in one batch, before they are counted
        lifespan="off",
        headers=list(HEADERS.items()),
        server_header=False,
        proxy_headers=False,
        log_config=None,
        log_level="error",
        access_log=False,
        timeout_graceful_shutdown=1,
    )
    server = uvicorn.Server(config)
    thread = threading.Thread(target=server.run, args=([listener],), name="politics-dashboard-server", daemon=True)
    thread.start()
    try:
        yield listener.getsockname()[1]
    finally:
        dashboard.closing = True
        server.should_exit = True
        thread.join(SHUTDOWN_TIMEOUT_SECONDS)
