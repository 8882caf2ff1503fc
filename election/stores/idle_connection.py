"""Whether a connection that nobody has used for a while is still good.

Servers and proxies close idle connections, and firewalls drop them silently. The store still works then, so no call may
fail. So an adapter checks the connection before it sends anything, and replaces it if necessary. In this way it sends
nothing twice, and never waits for two timeouts.
"""

import selectors
import time
from collections.abc import Callable
from typing import Protocol

BRIEF = 0.1
"""Seconds without use after which a system call finds out whether the connection was closed."""
LONG = 60.0
"""Seconds without use after which a connection is replaced. Some firewalls forget one after four minutes."""


class LastUse:
    """When a connection was last used."""

    def __init__(self) -> None:
        self._at = time.monotonic()  # the cheapest clock, since it is asked before each swap

    def is_over(self, has_news: Callable[[], bool]) -> bool:
        """Return whether the connection must be replaced before it is used now.

        `has_news` returns whether there is something to read. No answer is due, so this means that the connection has
        ended.
        """
        before, self._at = self._at, time.monotonic()
        pause = self._at - before
        return pause > BRIEF and (pause > LONG or has_news())


class _Connection(Protocol):
    def fileno(self) -> int: ...


def new_selector() -> selectors.BaseSelector:
    """Return a selector that needs no file descriptor of its own. The default one may need one."""
    # Windows has no `poll`, and eventlet takes away all but `select`.
    kind: type[selectors.BaseSelector] = getattr(selectors, "PollSelector", selectors.SelectSelector)
    return kind()


def is_readable(connection: _Connection, seconds: float = 0) -> bool:
    """Return whether there is something to read, or the connection has ended. Wait for that so many seconds at most."""
    with new_selector() as selector:
        selector.register(connection, selectors.EVENT_READ)
        return bool(selector.select(seconds))
