"""`RollbackGate`: decides whether a rollback runs, if its clause was written for another error than a stop.

An error runs one clause of a `try`, while a stop passes them all, and evaluates only some of their conditions. That is
harmless for a transaction. But `stock.rollback()` must not be repeated, and `release.rollback()` may be switched off.
"""

import ast
import copy
from typing import NamedTuple

from politics.runtime.loggers import guarded_logger

log = guarded_logger("politics")

GATE_VARIABLE = "_politics_gate"
OWNER_VARIABLE = "_politics_owner"


class Rollback(NamedTuple):
    """One call of a rollback in the source."""

    call: str
    """Its text."""
    scope: str
    """Its `try` statement, and the loops around it. Calls with the same text and scope undo the same work."""
    position: tuple[int, int]
    """Its line and column."""
    is_in_doubt: bool
    """Whether an error might not have run it."""
    is_repeated_later: bool
    """Whether a later clause has the same call."""


class RollbackGate:
    """Remembers the rollbacks that one stop has run in one frame."""

    def __init__(self, path: str) -> None:
        self._path = path
        self._first_positions = dict[tuple[str, str], tuple[int, int]]()

    def allows(self, owner: object, fields: tuple[str, str, tuple[int, int], bool, bool]) -> bool:
        """Return whether to run the `Rollback` with these fields. `owner` is its object, or None for a function."""
        rollback = Rollback(*fields)
        key = rollback.scope, rollback.call
        if self._first_positions.get(key, rollback.position) != rollback.position:  # a loop may reach it again
            return False
        if rollback.is_in_doubt and not callable(getattr(owner, "commit", None)):
            if not rollback.is_repeated_later:
                log.warning(
                    "a stopped job did not call %s at %s:%d. If that ends a transaction, call it in `finally`",
                    rollback.call,
                    self._path,
                    rollback.position[0],
                )
            return False
        self._first_positions[key] = rollback.position
        return True


def behind_gate(value: ast.expr, rollback: Rollback) -> ast.stmt:
    """Return a statement that evaluates a call, or its `await`, if the gate in `GATE_VARIABLE` allows it."""
    value = copy.deepcopy(value)
    test = ast.parse(f"{GATE_VARIABLE}.allows(None, {tuple(rollback)!r})", mode="eval").body
    assert isinstance(test, ast.Call)
    ast.increment_lineno(test, value.lineno - 1)
    match value:
        case ast.Call(ast.Attribute() as method) | ast.Await(ast.Call(ast.Attribute() as method)) if (
            rollback.is_in_doubt
        ):
            # The variable keeps `sessions.pop().rollback()` from popping twice.
            test.args[0] = ast.NamedExpr(ast.Name(OWNER_VARIABLE, ast.Store()), method.value)
            method.value = ast.Name(OWNER_VARIABLE)
    return ast.fix_missing_locations(ast.copy_location(ast.If(test, [ast.Expr(value)]), value))
