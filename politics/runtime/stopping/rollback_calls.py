"""Finds the calls in a piece of source that roll back or commit.

A *rollback* is a call whose name ends in `rollback`. `rollback_order()` undoes something else.
"""

import ast
from collections.abc import Iterator


def is_rollback(name: str) -> bool:
    """Return whether a call of this name is a rollback."""
    return name.lower().endswith("rollback")


def is_commit(name: str) -> bool:
    """Return whether a call of this name is a commit."""
    return name == "commit" or name.endswith("_commit")


def rollbacks_in(*nodes: ast.AST) -> set[str]:
    """Return the text of each rollback."""
    return {ast.unparse(call) for node in nodes for call in calls_in(node) if is_rollback(name_of(call))}


def calls_in(node: ast.AST) -> Iterator[ast.Call]:
    """Yield a node's calls. Skip a further `except`, which is for another error, and a fallback loop that commits."""
    if isinstance(node, ast.For | ast.While) and commits(node):
        return
    if isinstance(node, ast.Call):
        yield node
    for child in ast.iter_child_nodes(node):
        if not isinstance(child, ast.ExceptHandler):
            yield from calls_in(child)


def commits(tree: ast.AST) -> bool:
    """Return whether any part of a node calls a commit."""
    return any(is_commit(name_of(node)) for node in ast.walk(tree))


def name_of(call: ast.AST) -> str:
    """Return the name that a call is made by, or an empty string for any other node."""
    function = vars(call.func) if isinstance(call, ast.Call) else {}
    return str(function.get("attr") or function.get("id", ""))
