"""The file that the job of `chaos --job` writes to, and its analysis.

Each line has a fencing token and its source. The kernel orders the appends, so the analysis needs no clock.
"""

from collections import Counter
from collections.abc import Sequence
from pathlib import Path
from typing import NamedTuple

FILE = "writes"
JOB = "job"
COMMAND = "command"
ELECTION = "election"


class Write(NamedTuple):
    """One line. The source is `JOB`, `COMMAND` or `ELECTION`."""

    fence: int
    source: str


def append(path: Path, fence: int, source: str) -> None:
    """Append one line atomically."""
    with path.open("ab", buffering=0) as file:
        file.write(f"{fence} {source}\n".encode())


def read(path: Path, offset: int = 0) -> list[Write]:
    """Return the complete lines that start after a byte offset, or all of them."""
    lines = path.read_text()[offset:].split("\n")[:-1]
    if offset:
        del lines[:1]  # the offset may be inside a line
    return [Write(int(fence), source) for fence, source in map(str.split, lines)]


def writing_terms(writes: Sequence[Write]) -> set[int]:
    """Return the fencing tokens under which both the job and its command wrote."""
    distinct = set(writes)
    return {fence for fence, source in distinct if source == JOB and Write(fence, COMMAND) in distinct}


def overlaps(writes: Sequence[Write]) -> list[str]:
    """Describe each job or command that wrote after a successor's election or first write."""
    highest = 0
    stale = Counter[Write]()
    for write in writes:
        # A worker may be paused just before it reports its election.
        if write.fence < highest and write.source != ELECTION:
            stale[write] += 1
        highest = max(highest, write.fence)
    return [
        f"the {write.source} with fence {write.fence} wrote {times} times after its successor took over"
        for write, times in stale.items()
    ]


def violations(writes: Sequence[Write]) -> list[str]:
    """Return why a chaos run fails."""
    if len(writing_terms(writes)) < 2:
        return ["the job and its command wrote in fewer than two terms, so this run proves nothing"]
    return overlaps(writes)
