"""The web server of the page, in a thread of its own.

It has a bounded number of connections, and a new one ends the oldest. So slow and silent clients need no timeouts, and
keep no operator out.
"""

import asyncio
import contextlib
import socket
import threading
from collections.abc import Iterator

import uvicorn
from uvicorn.protocols.http.h11_impl import H11Protocol

from politics.ops.dashboard.app import Dashboard

MAX_CONNECTIONS = 64
"""How many connections there are at most. The browser of one that we end connects again."""
LAST_WORD = 2.0
"""Seconds for which we wait for the end of the server."""
HEADERS = {
    "Cache-Control": "no-cache",
    "Content-Security-Policy": "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; "
    "connect-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'; "
    "require-trusted-types-for 'script'",
    "Cross-Origin-Resource-Policy": "same-origin",
    "Referrer-Policy": "no-referrer",
    "X-Content-Type-Options": "nosniff",
}
"""Headers of each answer. They forbid browsers to load anything from elsewhere, and to show the page in a frame."""


class _Connection(H11Protocol):
    """One connection. When it is made, it ends the oldest one if there are too many."""

    made = 0.0

    def connection_made(self, transport: asyncio.Transport) -> None:  # type: ignore[override]
        super().connection_made(transport)
        self.made = self.loop.time()
        if len(self.connections) > MAX_CONNECTIONS:
            oldest = min(self.connections, key=lambda each: getattr(each, "made", 0.0))
            self.connections.discard(oldest)
            oldest.transport.abort()


@contextlib.contextmanager
def serving(dashboard: Dashboard, host: str, port: int) -> Iterator[int]:
    """Serve the page inside the block. Yields the port.

    Args:
        dashboard: the page.
        host: the address to listen on; an IPv6 address has colons, 0.0.0.0 means every interface.
        port: the port; 0 takes any free one.

    Raises:
        OSError: the address or the port cannot be used.
    """
    listener = socket.create_server((host, port), family=socket.AF_INET6 if ":" in host else socket.AF_INET)
    config = uvicorn.Config(
        dashboard.app,
        http=_Connection,
        loop="asyncio",
        ws="none",
        backlog=MAX_CONNECTIONS,  # this is how many are accepted at a time, before we count them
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
        dashboard.closing = server.should_exit = True
        thread.join(LAST_WORD)
