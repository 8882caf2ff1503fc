"""What is known of an item whose work has failed: how often, why, and whether it was set aside. Pure."""

from __future__ import annotations

import enum
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

from politics.sharing.feeds.position import SignedPosition
from politics.worker.slots import first_line

ATTEMPTS = 5
"""How often an item is tried before it is set aside, unless `feed` is told another number."""
MOST_ASIDE = 100
"""How many items of a feed are set aside, at most. If more fail, the fault is hardly theirs: they are tried on."""
LONGEST_ERROR = 200
"""The bytes that an error may take in a record, as JSON."""


class AttemptState(enum.StrEnum):
    """What becomes of the item."""

    TRIED = "tried"
    """It is dealt again after a pause."""
    ASIDE = "aside"
    """It counts as done, until somebody orders that it is dealt again."""
    AGAIN = "again"
    """That was ordered, and it is dealt although the feed counts it as done."""


@dataclass(frozen=True, slots=True)
class ItemAttempts:
    """An item whose work has failed.

    `number`: that of the item. `position`: where the source is before it. `attempts`: how often it was tried. `error`:
    the first line of the last error. `who`: the host and process where that was. `consumer`: the id of the loop that
    reported it; empty if none has, since its process died. `order`: the last order to deal it again that was followed.
    `skip`: how many items come before it from `position` on. There are some if it failed after a failover, when the new
    feeder had not read so far.
    """

    number: int
    position: Any = None
    attempts: int = 0
    error: str = ""
    who: str = ""
    consumer: str = ""
    state: AttemptState = AttemptState.TRIED
    order: str = ""
    skip: int = 0

    def note(self) -> dict[str, Any]:
        """Return what to write into a record; `read` reads it."""
        return {
            "item": self.number,
            **SignedPosition.note(self.position),
            "attempts": self.attempts,
            "error": shortened(self.error),
            "who": self.who,
            "by": self.consumer,
            "state": str(self.state),
            "order": self.order,
            "skip": self.skip,
        }


def read(note: Mapping[str, Any]) -> ItemAttempts | None:
    """Return the trial that `ItemAttempts.note` has written; None if this is nothing that it writes."""
    number, attempts, skip = note.get("item"), note.get("attempts"), note.get("skip", 0)
    texts = [note.get(key) for key in ("error", "who", "by", "state", "order")]
    if type(number) is not int or type(attempts) is not int or type(skip) is not int:
        return None
    if not all(isinstance(text, str) for text in texts):
        return None
    error, who, consumer, state, order = map(str, texts)
    if state not in [*map(str, AttemptState)]:
        return None
    return ItemAttempts(
        number, SignedPosition.read(note), attempts, error, who, consumer, AttemptState(state), order, skip
    )


def shortened(error: str) -> str:
    """Return the first line of an error, or as much of it as a record has room for."""
    return first_line(error, LONGEST_ERROR)


def told(exc: BaseException) -> str:
    """Return an error in a line, with the error that has caused it."""
    text = f"{type(exc).__name__}: {str(exc).strip().partition(chr(10))[0]}".removesuffix(": ")
    return f"{text} (caused by {told(exc.__cause__)})" if exc.__cause__ else text
