"""Corrects the terminal size that rich reads from the environment."""

import shutil

from rich.console import Console


def replace_zero_size(console: Console) -> None:
    """Treat `COLUMNS=0` and `LINES=0` as unknown, and ask the terminal. rich would crop its output to nothing."""
    if console.width <= 0:
        console.width = shutil.get_terminal_size().columns
    if console.height <= 0:
        console.height = shutil.get_terminal_size().lines
