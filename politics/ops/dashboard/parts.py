"""The dashboard's data, split into versioned parts so that browsers receive only what has changed."""

import json
import threading
import time
from collections.abc import Mapping
from typing import Any, NamedTuple


class _Part(NamedTuple):
    version: int
    text: str


class PageParts:
    """Named JSON values, each tagged with the version at which it last changed. Thread-safe.

    A part's name starts with its source, e.g. `store groups` or `jobs wrong`.
    """

    def __init__(self) -> None:
        self.version = 0
        """The latest version."""
        self._lock = threading.Lock()
        # These two are replaced and never modified, so that `since` can iterate over them without the lock.
        self._parts: dict[str, _Part] = {}
        self._polled_at: dict[str, float] = {}

    def publish(self, source: str, parts: Mapping[str, Any], now: float) -> None:
        """Replace all parts of `source` with the result of its poll at the Unix time `now`."""
        encoded = {f"{source} {name}": json.dumps(value, separators=(",", ":")) for name, value in parts.items()}
        with self._lock:
            old = self._parts
            changed = {name: text for name, text in encoded.items() if name not in old or old[name].text != text}
            version = self.version + 1 if changed else self.version
            removed = {name for name in old if name not in encoded and name.partition(" ")[0] == source}
            kept = {name: part for name, part in old.items() if name not in removed}
            self._parts = kept | {name: _Part(version, text) for name, text in changed.items()}
            self._polled_at = self._polled_at | {source: round(now, 3)}
            self.version = version

    def since(self, version: int) -> tuple[int, str]:
        """Return the latest version, and a JSON message with the parts that changed after `version`.

        The message includes the current time and each source's last poll, so that the page can detect stale data.
        """
        with self._lock:
            latest = self.version
            parts = self._parts
            polled_at = self._polled_at
        # The parts are JSON already, so the message is assembled as text.
        changed = ",".join(f"{json.dumps(name)}:{part.text}" for name, part in parts.items() if part.version > version)
        return latest, f'{{"now":{time.time():.3f},"looked":{json.dumps(polled_at)},"parts":{{{changed}}}}}'
