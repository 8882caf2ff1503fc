"""The announcements that a beacon has heard, until they expire. This module touches no network.

An announcement expires when it has not been heard for three periods. If its process was killed, this is how others come
to know: `forget` tells everybody who browses, such as a `discovery.registry` and the members of a group.

Each announcement says its period, which grows where many are heard (see `pace.py`). The period of the listener only
decides how exactly it measures: to a quarter of it.

A beacon sends each packet on every interface, so the others on its machine hear it several times. Nearly all that is
heard is known already, and costs a look into a dictionary.
"""

from __future__ import annotations

import logging
import math
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass, replace

from discovery.beacon.format import Change, Sighting, goodbye, parse, peek_name, with_period
from discovery.beacon.timing import MAX_REPLY_DELAY_SECONDS, PERIODS

MAX_HEARD = 10_000
"""The most announcements in the cache. It ignores others, so a flood of names costs bounded memory."""
ASK = ""
"""The kind of an announcement that asks all beacons for theirs."""
TICKS = 4
"""Ticks in a period of the listener."""
_LATE = 256  # texts that were replaced or ended, and are remembered until no delayed copy can arrive

Callback = Callable[[Change, Sighting], object]
log = logging.getLogger("discovery")


@dataclass(slots=True)
class Belief:
    """An announcement that is believed.

    Attributes:
        text: as it was heard last.
        lasts: the ticks for which it is believed after it was heard.
        expires: the last tick in which it is believed.
        reached: the last tick in which its source is believed to be an address of the sender.
    """

    text: bytes
    sighting: Sighting
    lasts: int
    expires: int
    reached: int


class SightingCache:
    """The announcements that are believed now. For the engine's thread.

    Args:
        period: the period of this beacon in seconds. Time is counted in ticks, of which it has `TICKS`.
        asked: called when another beacon asks for all announcements.
    """

    def __init__(self, period: float, asked: Callable[[], object]) -> None:
        self.period, self._asked = period, asked
        self.watchers: dict[object, tuple[str, Callback]] = {}
        self.known: dict[str, Belief] = {}
        self.tick = 0
        self.question = ""  # the name of the last one that was heard
        # The copy that came through another interface may be read after the news that followed. It is no news.
        self._late = deque[tuple[int, bytes]](maxlen=_LATE)
        self._late_ticks = math.ceil(MAX_REPLY_DELAY_SECONDS * TICKS / period)
        self._full = False

    def watch(self, key: object, kind: str, callback: Callback) -> None:
        """Call back for each announcement of this kind: for those that are known now, and for every change."""
        self.watchers[key] = kind, callback
        for known in list(self.known.values()):
            if known.sighting.kind == kind:
                _call(callback, "added", known.sighting)

    def advance(self) -> None:
        """Count one more tick, and forget the announcements that have expired.

        Ticks are counted instead of seconds. Otherwise a process would forget all others after it was stopped, or after
        its machine has slept.
        """
        self.tick += 1
        for name in [name for name, known in self.known.items() if known.expires < self.tick]:
            self.forget(name)

    def misses(self) -> bool:
        """Return whether to ask for somebody whose last two heartbeats were not heard, in two of its last ticks."""
        return any(known.lasts // PERIODS - known.expires + self.tick in (1, 3) for known in self.known.values())

    def forget(self, name: str) -> None:
        """Remove an announcement, and tell everybody who browses for its kind."""
        if name in self.known:
            self._notify("removed", self.known.pop(name).sighting)

    def receive(self, text: bytes, source: str, *, ended: bool) -> None:
        """Take in the text of a record that came from the address `source`; `ended` if its lifetime is 0."""
        name = peek_name(text)
        known = self.known.get(name)
        if ended or text == goodbye(name):
            if known:
                self._late.append((self.tick, known.text))
                self.forget(name)
        elif known and known.text == text:
            known.expires = self.tick + known.lasts
            if source == known.sighting.source:
                known.reached = known.expires
            elif known.reached < self.tick:  # the sender, or this machine, has lost one of its networks
                known.sighting, known.reached = replace(known.sighting, source=source), known.expires
                self._notify("changed", known.sighting)
        elif name and not any(text == late and tick >= self.tick - self._late_ticks for tick, late in self._late):
            self._update(name, text, source, known)

    def _update(self, name: str, text: bytes, source: str, before: Belief | None) -> None:
        sighting = parse(text)
        if sighting is None:
            return
        if sighting.kind == ASK:
            if name != self.question:  # a question is asked twice, since a packet may be lost
                self.question = name
                self._asked()
            return
        if before is None and not self._has_room():
            return
        sighting = replace(sighting, source=source)
        lasts = math.ceil(PERIODS * TICKS * sighting.period / self.period - 1e-6)
        self.known[name] = Belief(text, sighting, lasts, self.tick + lasts, self.tick + lasts)
        if before is None:
            self._notify("added", sighting)
            return
        if with_period(before.text, 0) != with_period(text, 0):  # another period alone is no change
            self._late.append((self.tick, before.text))
            self._notify("changed", sighting)

    def _has_room(self) -> bool:
        """Return whether the cache can hold one more announcement. Log it once when it is full."""
        full = len(self.known) >= MAX_HEARD
        if full and not self._full:
            log.warning("%d announcements are heard: more are ignored until some of these end", len(self.known))
        self._full = full
        return not full

    def _notify(self, change: Change, sighting: Sighting) -> None:
        for kind, callback in list(self.watchers.values()):
            if kind == sighting.kind:
                _call(callback, change, sighting)


def _call(callback: Callback, change: Change, sighting: Sighting) -> None:
    try:
        callback(change, sighting)
    except BaseException:  # `sys.exit()` too, which would end the loop, and with it all heartbeats
        log.exception("the callback for %s %s raised", change, sighting.name)
