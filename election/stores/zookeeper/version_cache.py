"""Remembers the versions of watched nodes, so that a poll need not read those that have not changed."""

from collections import deque
from typing import Any

MAX_WATCHED_NODES = 10_000
"""Limits the memory that one connection's watches take on the server. Further nodes are read at every poll."""


class VersionCache:
    """The versions that one connection has read with a watch. Like its watches, they end with that connection.

    kazoo's thread only calls `on_change`. Everything else is for the thread that is using the connection.
    """

    def __init__(self) -> None:
        self.versions: dict[str, Any] = {}
        """Each watched node's version, by path."""
        self._changed_paths = deque[str]()

    @property
    def has_room(self) -> bool:
        """Whether more nodes may be watched."""
        return len(self.versions) < MAX_WATCHED_NODES

    def on_change(self, event: Any) -> None:
        """Queue a watch's event. It is not applied here, because the version that it outdates may not be stored yet."""
        self._changed_paths.append(event.path)

    def drop_changed(self) -> None:
        """Forget the version of each node whose watch has fired."""
        while self._changed_paths:
            self.versions.pop(self._changed_paths.popleft(), None)
