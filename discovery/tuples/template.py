"""Matching tuples against templates, as in Linda (Gelernter, 1985) and Ruby's Rinda."""

import re
from collections.abc import Callable, Mapping, Sequence
from typing import Any

from discovery.errors import BadTemplate, BadTuple
from election.runtime.sizes import short_repr

Fields = Sequence[Any] | Mapping[str, Any]
Stored = tuple[Any, ...] | dict[str, Any]
Shape = int | frozenset[str]
SCALAR_TYPES = frozenset({str, int, float, bool, bytes})
"""Types that are always hashable and always literals in a template. Checked first, as a fast path."""


def freeze(fields: Fields, error: type[BadTuple | BadTemplate] = BadTuple) -> Stored:
    """Return a snapshot of `fields` as a tuple or dict. A named tuple keeps its class.

    Raises:
        BadTuple: `fields` is neither a sequence nor a mapping with string keys. `error` overrides the class.
    """
    if isinstance(fields, tuple):
        return fields
    if isinstance(fields, Mapping) and all(isinstance(key, str) for key in fields):
        return dict(fields)
    if isinstance(fields, Sequence) and not isinstance(fields, (str, bytes, bytearray, memoryview)):
        return tuple(fields)
    raise error(f"Expected a sequence or a mapping with string keys, got {short_repr(fields)}")


def thaw(stored: Stored) -> Stored:
    """Return a copy that a reader may change, without changing the tuple in the space."""
    return dict(stored) if isinstance(stored, dict) else stored


def shape(stored: Stored) -> Shape:
    """Return the size of a sequence, or the keys of a mapping. A template only matches tuples of its own shape."""
    return frozenset(stored) if isinstance(stored, dict) else len(stored)


def hashable(value: Any) -> bool:
    """Return whether `value` is hashable."""
    try:
        hash(value)
    except Exception:  # noqa: BLE001 - a user's class may raise anything
        return False
    return True


class Template:
    """A pattern for tuples. A tuple matches if it has the same length (for mappings, keys) and every field matches.

    | pattern | matches |
    |---|---|
    | `None` | anything |
    | a type | its instances, and itself; `int` does not match a bool |
    | a `range` | the whole numbers in it, `2.0` included; no bool |
    | a compiled regular expression | a str (or bytes) in which it is found anywhere |
    | an object with a method `matches(value)` | the values for which that returns True |
    | anything else, a literal | the values that equal it: `1` matches `1.0`, but a bool matches only itself |

    Raises:
        BadTemplate: `pattern` is neither a sequence nor a mapping with string keys.
    """

    __slots__ = ("_tests", "literals", "pattern", "shape")

    def __init__(self, pattern: Fields) -> None:
        self.pattern = freeze(pattern, BadTemplate)
        self.shape = shape(self.pattern)
        self.literals: list[tuple[int | str, Any]] = []
        self._tests: list[tuple[Any, Callable[[Any], bool]]] = []
        fields = self.pattern.items() if isinstance(self.pattern, dict) else enumerate(self.pattern)
        for field, wanted in fields:
            if wanted is None:
                continue
            is_scalar = type(wanted) in SCALAR_TYPES
            test = None if is_scalar else _pattern_predicate(wanted)
            if test is None:  # a literal
                test = _equality_predicate(wanted)
                if is_scalar or hashable(wanted):
                    self.literals.append((field, wanted))
            self._tests.append((field, test))

    def matches(self, stored: Stored) -> bool:
        """Return whether the tuple has this shape and each field fits.

        Raises:
            BadTemplate: a pattern itself raised.
        """
        return shape(stored) == self.shape and self.fits(stored)

    def fits(self, stored: Stored) -> bool:
        """Like `matches`, for a tuple already known to have the right shape."""
        for field, test in self._tests:
            try:
                if not test(stored[field]):
                    return False
            except Exception as exc:
                wanted = short_repr(self.pattern[field])
                raise BadTemplate(f"Field {field!r} of the template, {wanted}, raised {short_repr(exc)}") from exc
        return True

    def __repr__(self) -> str:
        return f"Template({short_repr(self.pattern)})"


def _pattern_predicate(wanted: Any) -> Callable[[Any], bool] | None:
    """Return the predicate for a non-literal pattern, or None for a literal."""
    if isinstance(wanted, type):
        if wanted is int:
            return lambda value: value is int or (isinstance(value, int) and not isinstance(value, bool))
        return lambda value: value is wanted or isinstance(value, wanted)
    if isinstance(wanted, range):
        return _range_predicate(wanted)
    if isinstance(wanted, re.Pattern):
        return lambda value: isinstance(value, type(wanted.pattern)) and wanted.search(value) is not None
    # Check the class, because a remote proxy appears to have every attribute.
    if callable(getattr(type(wanted), "matches", None)):
        return lambda value: bool(wanted.matches(value))
    return None


def _range_predicate(wanted: range) -> Callable[[Any], bool]:
    def contains(value: Any) -> bool:
        if type(value) is float:  # only an int may be looked up, because `0.5 in range(10**9)` is a linear scan
            return value.is_integer() and int(value) in wanted
        return type(value) is int and value in wanted

    return contains


def _equality_predicate(wanted: Any) -> Callable[[Any], bool]:
    if isinstance(wanted, bool):
        return lambda value: value is wanted

    def equal(value: Any) -> bool:
        try:
            return bool(wanted == value) and not isinstance(value, bool)
        except Exception:  # noqa: BLE001 - the value is at fault, and not the template
            return False

    return equal
