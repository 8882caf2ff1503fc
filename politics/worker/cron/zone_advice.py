"""Says what to write instead of an unknown time zone.

A source may return thousands of rows with unknown zones, and no entry runs until all rows are parsed. So the advice
must be cheap.
"""

import difflib
import functools
import re
import zoneinfo
from collections.abc import Sequence

_TYPO_SIMILARITY = 0.8
_MAX_NAME_LENGTH = 64
"""Twice the length of the longest zone name. Anything longer is not a typo."""
_GENERAL_ADVICE = ". Use a region and a city, as in 'Europe/Berlin'"


def advise_on_zone(name: str) -> str:
    """Return the rest of an error message that starts with the unknown zone."""
    if len(name) > _MAX_NAME_LENGTH:
        return _GENERAL_ADVICE
    return _advice(name, _known_zones(zoneinfo.TZPATH))


@functools.lru_cache(maxsize=1)
def _known_zones(_search_path: Sequence[str]) -> frozenset[str]:
    """Return the names of all zones. That opens every zone's file, so it is done once for a search path."""
    return frozenset(zoneinfo.available_timezones())


@functools.lru_cache(maxsize=256)
def _advice(name: str, known: frozenset[str]) -> str:
    if not known:
        return ": this host has no time zones. Run: pip install tzdata"
    if name != name.strip() and name.strip() in known:
        return f": remove the spaces around it, as in {name.strip()!r}"
    suggestion = _suggest_zone(name, known)
    if suggestion:
        return f": did you mean {suggestion!r}?"
    return _GENERAL_ADVICE


def _suggest_zone(name: str, known: frozenset[str]) -> str | None:
    """Return the zone that `name` misspells, or whose city it is.

    The region and the city must each be close. Names that merely look alike have different offsets, such as Asia/Mumbai
    and Asia/Dubai, or Etc/GMT+1 and Etc/GMT+11.
    """

    def similarity(one: str, other: str) -> float:
        return difflib.SequenceMatcher(None, one, other).ratio()

    if re.search(r"\d", name):
        return None
    typed = name.strip().casefold().replace(" ", "_").split("/")
    scores = {}
    for zone in _zones_with_similar_city(typed[-1], known):
        parts = zone.casefold().split("/")
        lacks_region = len(parts) == 1 and zone != "UTC"
        if len(typed) > 1:
            scores[zone] = min(similarity(typed[0], parts[0]), similarity(typed[-1], parts[-1]))
        elif typed[0] == parts[-1] and not lacks_region:  # a city on its own must match exactly
            scores[zone] = 1.0
    close = [zone for zone, score in scores.items() if score > _TYPO_SIMILARITY]
    return min(close, key=lambda zone: (-scores[zone], len(zone), zone), default=None)  # the shortest name wins a tie


def _zones_with_similar_city(city: str, known: frozenset[str]) -> list[str]:
    """Narrow the search. `get_close_matches` rules out most names without computing their similarity."""
    cities = {zone: zone.rpartition("/")[2].casefold() for zone in known}
    similar = difflib.get_close_matches(city, cities.values(), n=len(cities), cutoff=_TYPO_SIMILARITY)
    return [zone for zone in known if cities[zone] in similar]
