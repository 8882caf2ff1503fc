"""What is wrong now, and what was wrong in the last hour. Pure.

`politics status`, its `--check` and the live page all tell this, so that they never contradict each other.
"""

from collections import deque
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any

HOUR = 3600.0
"""Seconds for which past troubles are remembered."""
BRIEF = 3.0
"""Seconds for which a trouble must last to be listed. An orderly handover takes less."""
MOST = 200
"""How many troubles are listed, of those that last and of those that are over."""

Found = Mapping[str, tuple[float | None, str]]
"""What a look has found wrong, by kind of trouble: since when, or None if that is unknown, and a sentence."""


@dataclass(slots=True)
class Trouble:
    """Something that is wrong, or was wrong until `until`. Times are seconds since 1970.

    `about` is the name of a group or a queue, or empty. `since` is None if the trouble began before our first look.
    `seen` is when we first saw it. `minor` means that somebody may have wanted it, such as a pause.
    """

    about: str
    text: str
    since: float | None
    seen: float
    until: float | None = None
    minor: bool = False
    kind: str = ""

    def told(self) -> dict[str, Any]:
        """Return the trouble as JSON for the page."""
        times = {"since": self.since and round(self.since, 3), "until": self.until and round(self.until, 3)}
        return {"about": self.about, "text": self.text, **times, "minor": self.minor, "kind": self.kind}


@dataclass(slots=True)
class Troubles:
    """The troubles that one source has found.

    Args:
        kinds: the kinds of trouble, the most important first, each with the seconds that it must last to be listed.
        minor: the kinds that somebody may have wanted.
    """

    kinds: Mapping[str, float]
    minor: tuple[str, ...] = ()
    lasting: dict[str, dict[str, Trouble]] = field(default_factory=dict)
    """The troubles of now, by group or queue, and by kind."""
    past: deque[Trouble] = field(default_factory=lambda: deque(maxlen=MOST))
    """The troubles that are over, in the order in which they ended."""
    _began: float | None = None

    def see(self, about: str, found: Found, now: float) -> None:
        """Replace what is wrong with a group or a queue by what was `found` at `now`. The rest is over."""
        self._began = now if self._began is None else self._began
        before = self.lasting.pop(about, {})
        for kind, (since, text) in found.items():
            if since is None and now != self._began:
                since = now
            trouble = before.get(kind) or Trouble(about, text, since, now, minor=kind in self.minor, kind=kind)
            trouble.text = text
            self.lasting.setdefault(about, {})[kind] = trouble
        for kind, over in before.items():
            if kind not in found and not over.minor and now - over.seen >= self.kinds[kind]:
                over.until = now
                self.past.append(over)

    def add(self, about: str, text: str, since: float, until: float) -> None:
        """Add a trouble that is over already."""
        self.past.append(Trouble(about, text, since, since, until))

    def drop(self, about: str, kind: str) -> None:
        """Forget a trouble that lasts, since another one says more about it."""
        self.lasting.get(about, {}).pop(kind, None)

    def wrong(self, now: float) -> list[Trouble]:
        """Return what is wrong, the most important first."""
        ranks = {kind: rank for rank, kind in enumerate(self.kinds)}
        lasting = [
            trouble
            for troubles in self.lasting.values()
            for kind, trouble in troubles.items()
            if trouble.since is None or not 0 <= now - trouble.since < self.kinds[kind]  # a clock may be set back
        ]
        return sorted(lasting, key=lambda trouble: (ranks[trouble.kind], trouble.about))

    def told(self, now: float) -> dict[str, list[dict[str, Any]]]:
        """Return what is wrong, the most important first, and what ended in the last hour, the latest first."""
        while self.past and (self.past[0].until or 0.0) < now - HOUR:
            self.past.popleft()
        return {
            "wrong": [trouble.told() for trouble in self.wrong(now)[:MOST]],
            "past": [trouble.told() for trouble in reversed(self.past)],
        }
