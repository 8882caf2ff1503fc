"""Detects idle connections that may have died.

Servers and proxies close idle connections, and firewalls drop them silently. The store is still healthy, so the next
call must not fail. Adapters check the connection before sending and replace it if needed. That way no request is sent
twice, and no call waits for two timeouts.
"""

import selectors
import time
from collections.abc import Callable
from typing import Protocol

IDLE_CHECK_SECONDS = 0.1
"""Idle time after which a system call checks whether the peer closed the connection."""
MAX_IDLE_SECONDS = 60.0
"""Idle time after which a connection is always replaced. Some firewalls drop one after four minutes."""
IDLE_TRANSACTION_SECONDS = 10
"""Idle time after which an SQL server ends a transaction of ours. A host that vanishes closes no connection, so the
server would otherwise keep its row locks for hours."""


class LastUse:
    """Tracks when a connection was last used."""

    def __init__(self) -> None:
        self._at = time.monotonic()  # the cheapest clock: it is read before every swap

    def must_reconnect(self, readable: Callable[[], bool]) -> bool:
        """Record a use, and return whether the connection must be replaced first.

        `readable` returns whether the socket is readable. No response is pending, so readable means closed.
        """
        before = self._at
        self._at = time.monotonic()
        pause = self._at - before
        if pause <= IDLE_CHECK_SECONDS:
            return False
        return pause > MAX_IDLE_SECONDS or readable()


class _Connection(Protocol):
    def fileno(self) -> int: ...


def new_selector() -> selectors.BaseSelector:
    """Return a selector that, unlike the default one, does not allocate a file descriptor."""
    # Windows has no `poll`, and eventlet removes everything except `select`.
    selector_class: type[selectors.BaseSelector] = getattr(selectors, "PollSelector", selectors.SelectSelector)
    return selector_class()


def is_readable(connection: _Connection, seconds: float = 0) -> bool:
    """Return whether the connection has data or was closed, waiting up to `seconds`."""
    with new_selector() as selector:
        selector.register(connection, selectors.EVENT_READ)
        return bool(selector.select(seconds))
