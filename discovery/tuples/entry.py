"""A tuple that was written, and how long it lives.

An `Entry` is the record that `discovery.tuples.state` keeps of the tuple, with methods added: a handle beside each
record would cost memory for each tuple. It knows its space by a protocol, because `space` imports this module.
"""

from __future__ import annotations

import inspect
import sys
from collections.abc import Callable
from math import inf, isnan
from typing import Any, Literal, Protocol

from discovery.errors import BadTime
from discovery.tuples.state import Item
from discovery.tuples.template import Stored
from election.durations import Duration, total_seconds


class Renewer(Protocol):
    """An object that decides how long a tuple lives: `renew() -> seconds | None | False`.

    Seconds prolong the tuple's life, None lets it live for ever. False ends it, and so does an exception. If `renew`
    takes an argument, it gets the tuple. It is called on your thread when you write the tuple, and after that on a
    background thread, shortly before each expiry. If it answers late, nobody sees the tuple until then.
    """

    @property
    def renew(self) -> Callable[..., Duration | Literal[False] | None]:
        """The function that is called, with the tuple or without arguments."""
        ...


Expiry = Duration | Renewer | None
"""How long a tuple lives: a number of seconds, as long as a renewer says, or for ever (None)."""


class SimpleRenewer:
    """Keeps a tuple alive as long as the process that wrote it answers. It is asked every `seconds` seconds."""

    def __init__(self, seconds: Duration = 180) -> None:
        self.seconds = seconds_or_forever(seconds)

    def renew(self) -> float:
        """Return the same number of seconds each time."""
        return self.seconds

    def __repr__(self) -> str:
        return f"SimpleRenewer({self.seconds:g})"


class EntryOwner(Protocol):
    """The part of a space that an entry needs."""

    now: Callable[[], float]

    def _renew(self, entry: Entry, expires: Expiry) -> bool: ...
    def _withdraw(self, entry: Entry) -> bool: ...


class Entry(Item):
    """A tuple that you wrote. `TupleSpace.write` returns it."""

    __slots__ = ("space",)

    def __init__(self, space: EntryOwner, stored: Stored) -> None:
        super().__init__(stored)
        self.space = space

    @property
    def alive(self) -> bool:
        """Whether the tuple is in the space and has not expired. A tuple that a take holds is alive too."""
        return self.listed and self.expires > self.space.now()

    def renew(self, expires: Expiry) -> bool:
        """Set a new expiry, as for `TupleSpace.write`, counted from now. Return False if the tuple is gone."""
        return self.space._renew(self, expires)

    def cancel(self) -> bool:
        """Remove the tuple, which is a `delete` event.

        Return False if the tuple is gone, or if a take holds it. In the second case the take can still confirm the
        tuple, but not put it back.
        """
        return self.space._withdraw(self)

    def __repr__(self) -> str:
        remaining = "for ever" if self.expires == inf else f"{self.expires - self.space.now():.1f} s left"
        return f"<Entry {self.stored!r}, {remaining if self.alive else 'gone'}>"


def seconds_or_forever(value: Any) -> float:
    """Return a number of seconds, infinity for None.

    Raises:
        BadTime: `value` is anything else, such as a bool or a negative number.
    """
    if value is None:
        return inf
    value = total_seconds(value)
    if isinstance(value, bool) or not isinstance(value, (int, float)) or isnan(value) or value < 0:
        raise BadTime(f"expected a number of seconds or a timedelta, 0 or more, or None for ever; got {value!r}")
    return float(value)


def first_answer(expires: Expiry, stored: Stored) -> tuple[float, Renewer | None]:
    """Return the seconds that a new tuple lives, and the renewer to ask after that, if any.

    Whatever the renewer raises is raised here.
    """
    if expires is None:
        return inf, None
    if not isinstance(expires, (int, float)) and hasattr(expires, "renew"):
        return answer(expires, stored)
    return seconds_or_forever(expires), None


def answer(renewer: Renewer, stored: Stored) -> tuple[float, Renewer | None]:
    """Ask a renewer. Return its seconds, and the renewer if it is to be asked again: not after None or False."""
    given = renewer.renew(stored) if _wants_the_tuple(renewer.renew) else renewer.renew()
    if given is False:
        return 0.0, None
    seconds = seconds_or_forever(given)
    return seconds, None if seconds in (0, inf) else renewer


def _wants_the_tuple(renew: Callable[..., Any]) -> bool:
    unevaluated: dict[str, Any] = {}
    if sys.version_info >= (3, 14):  # an annotation may name what is imported for type checkers only
        from annotationlib import Format

        unevaluated["annotation_format"] = Format.STRING
    try:
        inspect.signature(renew, **unevaluated).bind(())
    except (TypeError, ValueError):
        return False
    return True
