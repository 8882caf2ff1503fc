"""Converts the time at which a record was written from its writer's clock to the observer's. Pure."""

from collections.abc import Set
from dataclasses import replace
from typing import NamedTuple

from election.record import Record

MAX_WRITE_DELAY_MS = 500
"""A write may become visible this long after its timestamp without suggesting that the writer's clock is slow."""


class _Sighting(NamedTuple):
    stamp_ms: int  # on the writer's clock
    written_ms: int  # on ours
    read_ms: int


class WriteTimes:
    """Corrects for clock skew: a record that has changed was written between two reads, whatever its timestamp says."""

    def __init__(self) -> None:
        self._last: dict[str, _Sighting] = {}

    def on_our_clock(self, name: str, record: Record, now: float) -> Record:
        """Return a record that was read at the Unix time `now`, with `at_ms` on the same clock."""
        now_ms = round(now * 1000)
        last = self._last.get(name)
        if last and last.stamp_ms == record.at_ms:  # unchanged, so keep the earlier estimate
            written_ms = last.written_ms
        elif last and record.at_ms < last.read_ms - MAX_WRITE_DELAY_MS:
            written_ms = now_ms  # written since the last read but stamped before it: the writer's clock is behind
        else:
            written_ms = record.at_ms
        written_ms = min(written_ms, now_ms)  # the writer's clock may be ahead
        self._last[name] = _Sighting(record.at_ms, written_ms, now_ms)
        return record if written_ms == record.at_ms else replace(record, at_ms=written_ms)

    def keep(self, names: Set[str]) -> None:
        """Forget all other leases."""
        self._last = {name: sighting for name, sighting in self._last.items() if name in names}
