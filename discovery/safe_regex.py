"""Time-limited matching of untrusted regular expressions.

A malicious pattern can backtrack for years, and `re` holds the GIL and cannot be interrupted. `regex` has the same
syntax, supports timeouts and can release the GIL. (`re2` is linear, but lacks lookahead and changes the meaning of `$`,
`\\d` and `\\b`.)

The first attempt keeps the GIL, which is faster. After 50 µs (more for long input) the search restarts with the GIL
released. Only this second attempt is charged to the pattern's budget, in thread CPU time, so a benign pattern never
hits the limit, whatever the number of tuples or the system load. A malicious one costs 0.1 s plus 50 µs per tuple.
"""

import re
import time
from typing import Any

from discovery.errors import BadTemplate

__all__ = ["MAX_PATTERN", "ForeignPattern"]

MAX_PATTERN = 1000
"""Maximum length of a pattern that can be sent."""

FLAGS = re.ASCII | re.IGNORECASE | re.LOCALE | re.MULTILINE | re.DOTALL | re.UNICODE | re.VERBOSE
"""Accepted flags. The others do not affect matching, and DEBUG prints to stdout."""

FAST_SEARCH_SECONDS = 50e-6
"""Timeout of the first attempt, for short input."""

MAX_GIL_SECONDS = 0.005
"""Maximum timeout of the first attempt."""

BUDGET_SECONDS = 0.1
"""Maximum CPU budget shared by all of a pattern's second attempts."""

SECONDS_PER_SEARCH = 10e-6
"""Budget added for each search."""

SECONDS_PER_CHARACTER = 10e-9
"""Budget added for each character searched."""

# Unlike `re`, `regex` treats [:alpha:] and braces without a repeat count (fuzzy matching) as syntax.
# This matches the patterns that have neither, and so mean the same to both.
_COMPATIBLE_SYNTAX = re.compile(
    r"(?>(?:"
    r"\\."  # an escaped character
    r"|\{\d*,?\d*\}"  # a repeat count, such as {2,5}
    r"|\[(?!:\^?\w+:\])"  # a bracket that does not open a class such as [:alpha:]
    r"|[^\\{\[]"  # any character but a backslash, a brace or a bracket
    r")*)",
    re.DOTALL,
)


class ForeignPattern:
    """A regular expression received from another process. In a template it matches like an `re.Pattern`.

    Compiled on first use. Not thread-safe.

    Args:
        pattern: the expression.
        flags: as in `re.Pattern.flags`. Flags outside `FLAGS` are dropped.
    """

    __slots__ = ("_budget", "_compiled", "flags", "pattern")

    def __init__(self, pattern: str | bytes, flags: int) -> None:
        self.pattern = pattern
        self.flags = int(flags) & FLAGS
        self._compiled: Any = None
        self._budget = BUDGET_SECONDS

    def compile(self) -> re.Pattern[Any]:
        """Return the sender's `re.Pattern`, which has no time limit.

        Raises:
            re.error: the pattern is invalid.
        """
        return re.compile(self.pattern, self.flags)

    def matches(self, value: Any) -> bool:
        """Return whether the pattern occurs in `value`. False unless `value` has the pattern's type, str or bytes.

        Raises:
            BadTemplate: the pattern is invalid, or the search takes too long.
        """
        if not isinstance(value, type(self.pattern)):
            return False
        if self._compiled is None:
            self._compiled = _compile(self.pattern, self.flags)
        length_allowance = SECONDS_PER_CHARACTER * len(value)
        self._budget = min(BUDGET_SECONDS, self._budget + SECONDS_PER_SEARCH + length_allowance)
        timeout = min(FAST_SEARCH_SECONDS + length_allowance, MAX_GIL_SECONDS)
        try:
            return self._compiled.search(value, timeout=timeout) is not None
        except TimeoutError:
            return self._search_slowly(value)

    def _search_slowly(self, value: Any) -> bool:
        """Restart the search with the GIL released, and charge its CPU time to the budget."""
        started = time.thread_time()
        try:
            if self._budget <= 0:
                raise TimeoutError
            return self._compiled.search(value, timeout=self._budget, concurrent=True) is not None
        except TimeoutError:
            raise BadTemplate(f"{self!r} takes too long to search") from None
        finally:
            self._budget -= time.thread_time() - started

    def __eq__(self, other: object) -> bool:
        if not isinstance(other, ForeignPattern):
            return NotImplemented
        return (self.pattern, self.flags) == (other.pattern, other.flags)

    def __hash__(self) -> int:
        return hash((self.pattern, self.flags))

    def __repr__(self) -> str:
        return f"<ForeignPattern {self.pattern!r:.100}>"


def _compile(pattern: str | bytes, flags: int) -> Any:
    import regex  # lazy: few processes receive patterns

    text = pattern if isinstance(pattern, str) else pattern.decode("latin-1")
    if not _COMPATIBLE_SYNTAX.fullmatch(text):
        raise BadTemplate(f"Ambiguous pattern {pattern!r:.100}. Escape literal braces and brackets with a backslash")
    # By name, because `re` and `regex` have different numbers for some flags.
    combined = regex.VERSION0
    for name, flag in re.RegexFlag.__members__.items():
        if flags & FLAGS & flag:
            combined |= getattr(regex, name)
    return regex.compile(pattern, combined, cache_pattern=False)
