"""What the error of a failed lookup suggests instead."""

import difflib
import heapq
from collections.abc import Iterable

from discovery.registry.offer import Offer

MAX_SUGGESTION_CANDIDATES = 50
"""How many names, preselected by shared bigrams, are compared in full for a "did you mean" suggestion."""

_MAX_SUGGESTIONS = 3
_MAX_PROVIDERS_SHOWN = 5


def list_selectors(offers: Iterable[Offer]) -> str:
    """Return the filters that would match these offers, for a message."""
    distinct = set()
    for offer in offers:
        query = "&".join(f"{key}={value}" for key, value in offer.selectors)
        distinct.add(query or "no metadata")
    text = ", ".join(sorted(distinct)[:_MAX_PROVIDERS_SHOWN])
    if len(distinct) > _MAX_PROVIDERS_SHOWN:
        text += f" and {len(distinct) - _MAX_PROVIDERS_SHOWN} more"
    return text


def similar_names(requested: str, names: Iterable[str]) -> list[str]:
    """Return up to three similar names, in time linear in the number of names."""
    requested = requested.casefold()
    folded = {name: name.casefold() for name in sorted(names)}
    bigrams = {requested[i : i + 2] for i in range(len(requested) - 1)}

    def count_shared_bigrams(name: str) -> int:
        return sum(bigram in folded[name] for bigram in bigrams)

    nearest = heapq.nlargest(MAX_SUGGESTION_CANDIDATES, folded, key=count_shared_bigrams)
    candidates = dict.fromkeys(folded[name] for name in nearest)
    matches = difflib.get_close_matches(requested, candidates, _MAX_SUGGESTIONS, cutoff=0.6)
    if not matches:
        matches = difflib.get_close_matches(requested, candidates, _MAX_SUGGESTIONS, cutoff=0.4)
    in_original_case = [name for match in matches for name in nearest if folded[name] == match]
    return in_original_case[:_MAX_SUGGESTIONS]
