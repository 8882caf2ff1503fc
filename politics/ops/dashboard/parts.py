"""The dashboard's data, split into versioned parts so that browsers receive only what has changed."""

import json
import threading
import time
from collections.abc import Mapping
from typing import Any


class PageParts:
    """Named JSON values, each tagged with the version at which it last changed. Thread-safe.

    A part's name starts with its source, e.g. `store groups` or `jobs wrong`.
    """

    def __init__(self) -> None:
        self.version = 0
        """The latest version."""
        self._lock = threading.Lock()
        self._parts: dict[str, tuple[int, str]] = {}
        self._polled_at: dict[str, float] = {}

    def publish(self, source: str, parts: Mapping[str, Any], now: float) -> None:
        """Replace all parts of `source` with the result of its poll at the Unix time `now`."""
        encoded = {f"{source} {name}": json.dumps(value, separators=(",", ":")) for name, value in parts.items()}
        with self._lock:
            changed = {name: text for name, text in encoded.items() if self._parts.get(name, (0, ""))[1] != text}
            version = self.version + bool(changed)
            kept = {n: part for n, part in self._parts.items() if n in encoded or n.partition(" ")[0] != source}
            self._parts = kept | {name: (version, text) for name, text in changed.items()}
            self._polled_at = self._polled_at | {source: round(now, 3)}
            self.version = version

    def since(self, version: int) -> tuple[int, str]:
        """Return the latest version, and a JSON message with the parts that changed after `version`.

        The message includes the current time and each source's last poll, so that the page can detect stale data.
        """
        with self._lock:
            latest, parts, polled_at = self.version, self._parts, self._polled_at
        changed = ",".join(f"{json.dumps(name)}:{text}" for name, (at, text) in parts.items() if at > version)
        return latest, f'{{"now":{time.time():.3f},"looked":{json.dumps(polled_at)},"parts":{{{changed}}}}}'
