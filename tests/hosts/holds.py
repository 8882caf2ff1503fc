"""The log of the locks that a chaos run's `crowd` has held, and its analysis."""

import json
from collections import defaultdict
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import NamedTuple

FILE = "holds"


class Hold(NamedTuple):
    """A period in which the thread `who` had a valid term. All hosts read the same clock."""

    lock: str
    who: str
    fence: int
    since: float
    until: float
    shared: bool = False


def append(path: Path, hold: Hold) -> None:
    """Append one line atomically. A later line about the same hold replaces it."""
    with path.open("ab", buffering=0) as file:
        file.write(json.dumps(hold).encode() + b"\n")


def read(path: Path) -> list[Hold]:
    """Return the last line about each hold."""
    *lines, _incomplete = path.read_text().split("\n")
    holds = [Hold(*json.loads(line)) for line in lines]
    return list({(hold.who, hold.since): hold for hold in holds}.values())


def violations(holds: Iterable[Hold]) -> Iterator[str]:
    """Describe each hold that overlaps an earlier one or has no greater fencing token, unless the two share a lease."""
    by_lock = defaultdict[str, list[Hold]](list)
    for hold in sorted(holds, key=lambda hold: hold.since):
        by_lock[hold.lock].append(hold)
    for last_to_end, *later in by_lock.values():
        for hold in later:
            if not _share_a_lease(last_to_end, hold):
                if hold.since < last_to_end.until:
                    yield f"two holders at once: {last_to_end} and {hold}"
                elif hold.fence <= last_to_end.fence:
                    yield f"the fencing token did not increase: {last_to_end} and {hold}"
            if hold.until > last_to_end.until:
                last_to_end = hold


def _share_a_lease(one: Hold, other: Hold) -> bool:
    return one.shared and other.shared and one.fence == other.fence
