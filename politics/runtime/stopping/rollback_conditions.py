"""Reduces a clause that was written for another error to its rollbacks, and the conditions that a stop can evaluate.

A rollback is *in doubt* if a later clause has another one, or if it depends on the error, on an earlier statement of
its clause, or on a call other than `is_...()` or `in_...()`. `rollback_gate.py` decides what becomes of it.
"""

import ast
import copy
from collections.abc import Set
from typing import NamedTuple

from politics.runtime.stopping.rollback_calls import calls_in, is_rollback, name_of, rollbacks_in
from politics.runtime.stopping.rollback_gate import Rollback, behind_gate

type _Block = list[ast.stmt]

_PASS = ast.Pass(lineno=1, col_offset=0)
_EXITS = (ast.Raise, ast.Return, ast.Break, ast.Continue, ast.Assert)
_QUESTION_PREFIXES = ("is_", "in_")


def only_rollbacks(clause: ast.ExceptHandler, try_line: int, later: Set[str], left_out: Set[str]) -> _Block:
    """Return a clause's rollbacks, each behind the gate, with the statements that enclose them.

    Args:
        clause: the clause.
        try_line: the line of its `try`.
        later: the rollbacks of the later clauses.
        left_out: those that one of them takes care of.
    """
    return _reduce(clause.body, _Context(clause.name, later, left_out, scope=str(try_line)))


class _Context(NamedTuple):
    """What is known as a statement is reached."""

    error: str | None
    """The clause's variable."""
    later: Set[str]
    left_out: Set[str]
    scope: str
    is_in_doubt: bool = False
    stale: frozenset[str] = frozenset()
    """The variables that earlier statements would have assigned."""

    def in_doubt(self, condition: bool = True) -> _Context:
        return self._replace(is_in_doubt=self.is_in_doubt or condition)

    def after(self, node: ast.stmt) -> _Context:
        return self.in_doubt(_may_exit(node))._replace(stale=self.stale | _variables(node, ast.Store))

    def inside(self, head: ast.AST) -> _Context:
        """Return the context after the head of a block, which does run."""
        stale = self.stale - _variables(head, ast.Store)
        return self.in_doubt(self.is_stale(head))._replace(stale=stale)

    def is_stale(self, tree: ast.AST) -> bool:
        return not self.stale.isdisjoint(_variables(tree, ast.Load))

    def can_evaluate(self, test: ast.expr) -> bool:
        """A call such as `is_connected()` only asks a question. Any other might act, as `try_again()` does."""
        only_asks = all(name_of(call).startswith(_QUESTION_PREFIXES) for call in calls_in(test))
        return only_asks and not self.is_stale(test) and self.error not in _variables(test, ast.Load)


def _reduce(block: _Block, context: _Context) -> _Block:
    kept = list[ast.stmt]()
    for node in block:
        if not rollbacks_in(node) <= context.left_out:
            kept += _reduce_statement(node, context)
        context = context.after(node)
    return kept


def _reduce_statement(node: ast.stmt, context: _Context) -> _Block:
    match node:
        case ast.Expr(call) | ast.Return(call) | ast.Assign(_, call) if call and is_rollback(name_of(call)):
            return [behind_gate(call, _describe(call, context))]
        case ast.Expr(ast.Await(call)) if is_rollback(name_of(call)):
            return [behind_gate(node.value, _describe(call, context))]
        case ast.If() if not context.can_evaluate(node.test):
            return _reduce(node.body + node.orelse, context.in_doubt())
        case ast.If():
            inner = context.inside(node.test)
            return [copy.replace(node, body=_reduce(node.body, inner) or [_PASS], orelse=_reduce(node.orelse, inner))]
        case ast.For():
            inner = context.inside(node.iter).inside(node.target).in_doubt(_may_end_early(node))
            body = _reduce(node.body, inner._replace(scope=f"{context.scope} {ast.unparse(node.iter)}"))
            return [copy.replace(node, body=body or [_PASS], orelse=_reduce(node.orelse, inner))]
        case ast.With() | ast.AsyncWith():
            for item in node.items:
                context = context.inside(item)
            return [copy.replace(node, body=_reduce(node.body, context) or [_PASS])]
        case ast.Try():
            handlers = [copy.replace(handler, body=[_PASS]) for handler in node.handlers]
            body = _reduce(node.body, context) + _reduce(node.orelse, context.in_doubt())
            final = _reduce(node.finalbody, context)
            return [copy.replace(node, body=body or [_PASS], handlers=handlers, orelse=[], finalbody=final or [_PASS])]
    return []


def _describe(call: ast.expr, context: _Context) -> Rollback:
    text = ast.unparse(call)
    is_in_doubt = context.is_in_doubt or context.is_stale(call) or bool(context.later - {text})
    return Rollback(text, context.scope, (call.lineno, call.col_offset), is_in_doubt, text in context.later)


def _may_exit(node: ast.stmt) -> bool:
    return any(isinstance(part, _EXITS) or name_of(part) == "exit" for part in ast.walk(node))


def _may_end_early(loop: ast.For) -> bool:
    return any(isinstance(part, ast.Break | ast.Return) for part in ast.walk(loop))


def _variables(tree: ast.AST, use: type[ast.expr_context]) -> set[str]:
    """Return the names, attributes and items that a node reads, or those that it assigns."""
    return {ast.unparse(node) for node in ast.walk(tree) if isinstance(vars(node).get("ctx"), use)}
