"""Regular expressions that came from another process. Their searches have a time limit.

A hostile expression could keep a search busy for years. Python's own `re` cannot be interrupted, and no other thread
runs meanwhile. `regex` has the same syntax and a time limit, and can let other threads run. (`re2` always takes linear
time, but gives `$`, `\\d` and `\\b` other meanings, and has no lookahead.)

The first search blocks all other threads, because that is faster. If it takes more than fifty microseconds (more for a
long text), it is given up, and a second search begins that lets them run. Only the second one counts, in CPU time of
its thread. So an honest pattern never reaches the limit, however many tuples it is compared with and however busy the
machine is. A hostile one delays a space by a tenth of a second, and fifty microseconds more for each tuple.
"""

from __future__ import annotations

import re
import time
from typing import Any

from discovery.errors import BadTemplate

__all__ = ["MAX_PATTERN", "ForeignPattern"]

MAX_PATTERN = 1000
"""The most characters of a regular expression that is sent."""

FLAGS = re.ASCII | re.IGNORECASE | re.LOCALE | re.MULTILINE | re.DOTALL | re.UNICODE | re.VERBOSE
"""The flags that are sent. The others do not change what matches, and DEBUG prints."""

QUICK, LOCKED = 50e-6, 0.005
"""Seconds of the first search, which is not counted: for a short text, and at most."""

BURST = 0.1
"""Seconds of CPU that all second searches of one pattern may take together."""

PER_TEXT, PER_CHARACTER = 10e-6, 10e-9
"""Seconds by which this budget grows with each text, and with each of its characters."""

# `regex` gives a meaning to [:alpha:], and to braces that hold no number of repeats ("fuzzy" matching). `re` does not.
_SAME_MEANING = re.compile(r"(?:\\.|\{\d*,?\d*\}|\[(?!:\^?\w+:\])|[^\\{\[])*+", re.DOTALL)


class ForeignPattern:
    """A regular expression that came from another process. In a template it matches as an `re.Pattern` does.

    It is compiled when it is first used. For one thread at a time.

    Args:
        pattern: the text of the expression, or its bytes.
        flags: as in `re.Pattern.flags`. Only those in `FLAGS` are kept.
    """

    __slots__ = ("_budget", "_compiled", "flags", "pattern")

    def __init__(self, pattern: str | bytes, flags: int) -> None:
        self.pattern, self.flags = pattern, int(flags) & FLAGS
        self._compiled: Any = None
        self._budget = BURST

    def compile(self) -> re.Pattern[Any]:
        """Return the pattern that the sender had, whose searches have no limit.

        Raises:
            re.error: it is not a regular expression.
        """
        return re.compile(self.pattern, self.flags)

    def matches(self, value: Any) -> bool:
        """Return whether the expression is found anywhere in a text, or for an expression of bytes in bytes.

        Raises:
            BadTemplate: it is not a regular expression, or the search takes too long.
        """
        if not isinstance(value, type(self.pattern)):
            return False
        if self._compiled is None:
            self._compiled = _compile(self.pattern, self.flags)
        long = PER_CHARACTER * len(value)
        self._budget = min(BURST, self._budget + PER_TEXT + long)
        try:
            return self._compiled.search(value, timeout=min(QUICK + long, LOCKED)) is not None
        except TimeoutError:
            return self._search_slowly(value)

    def _search_slowly(self, value: Any) -> bool:
        """Search again from the beginning. Count the time, and let other threads run."""
        began = time.thread_time()
        try:
            if self._budget <= 0:
                raise TimeoutError
            return self._compiled.search(value, timeout=self._budget, concurrent=True) is not None
        except TimeoutError:
            raise BadTemplate(f"{self!r} takes too long to search") from None
        finally:
            self._budget -= time.thread_time() - began

    def __eq__(self, other: object) -> bool:
        if not isinstance(other, ForeignPattern):
            return NotImplemented
        return (self.pattern, self.flags) == (other.pattern, other.flags)

    def __hash__(self) -> int:
        return hash((self.pattern, self.flags))

    def __repr__(self) -> str:
        return f"<ForeignPattern {self.pattern!r:.100}>"


def _compile(pattern: str | bytes, flags: int) -> Any:
    import regex  # here, because few processes get patterns from others

    if not _SAME_MEANING.fullmatch(pattern if isinstance(pattern, str) else pattern.decode("latin-1")):
        raise BadTemplate(f"write a backslash before each brace and bracket that stands for itself: {pattern!r:.100}")
    # By name, because `re` and `regex` have different numbers for some flags.
    same = [getattr(regex, name) for name, flag in re.RegexFlag.__members__.items() if flags & FLAGS & flag]
    combined = regex.VERSION0
    for flag in same:
        combined |= flag
    return regex.compile(pattern, combined, cache_pattern=False)
