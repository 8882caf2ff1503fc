"""The parts of the page. A browser gets only those that have changed."""

import json
import threading
import time
from collections.abc import Mapping
from typing import Any


class PageParts:
    """The parts of the page, each with the number of its last change. Any thread may use this.

    The name of a part begins with the name of its source, as in `store groups` and `jobs wrong`.
    """

    def __init__(self) -> None:
        self.number = 0
        """The number of the last change."""
        self._lock = threading.Lock()
        self._parts: dict[str, tuple[int, str]] = {}
        self._looked: dict[str, float] = {}

    def publish(self, source: str, parts: Mapping[str, Any], now: float) -> None:
        """Replace all parts of this source, which has looked at `now`, in seconds since 1970."""
        told = {f"{source} {name}": json.dumps(value, separators=(",", ":")) for name, value in parts.items()}
        with self._lock:
            changed = {name: text for name, text in told.items() if self._parts.get(name, (0, ""))[1] != text}
            number = self.number + bool(changed)
            kept = {n: part for n, part in self._parts.items() if n in told or n.partition(" ")[0] != source}
            self._parts = kept | {name: (number, text) for name, text in changed.items()}
            self._looked = self._looked | {source: round(now, 3)}
            self.number = number

    def since(self, number: int) -> tuple[int, str]:
        """Return the number of the last change, and JSON with all parts that have changed after change `number`.

        The JSON also has the present time and when each source last looked. From these, a browser knows how old the
        parts are.
        """
        with self._lock:
            latest, parts, looked = self.number, self._parts, self._looked
        changed = ",".join(f"{json.dumps(name)}:{text}" for name, (at, text) in parts.items() if at > number)
        return latest, f'{{"now":{time.time():.3f},"looked":{json.dumps(looked)},"parts":{{{changed}}}}}'
