"""Asks the operator before a command discards something."""

import signal
import sys

import typer

from politics.cli.common import fail
from politics.cli.output.terminal import out


def can_ask() -> bool:
    """Return whether stdin is a terminal."""
    return sys.stdin is not None and sys.stdin.isatty()  # it is None if the descriptor was closed


def confirm(question: str, action: str) -> None:
    """Ask a question at the terminal, and exit unless the answer is yes. `action` is what `--yes` would allow."""
    if not can_ask():
        fail(f"Cannot ask for confirmation without a terminal. Pass --yes to {action}", 2)
    try:
        answer = input(f"{question} [y/N]: ")
    except (EOFError, KeyboardInterrupt) as exc:
        out.print()
        status = 1 if isinstance(exc, EOFError) else 128 + signal.SIGINT
        raise typer.Exit(status) from exc
    if answer.strip().lower() not in ("y", "yes"):
        raise typer.Exit(1)
