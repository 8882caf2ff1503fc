"""The `--watch` loop of `politics status` and `politics jobs stats`."""

import signal
from collections.abc import Callable
from typing import NoReturn

from rich.live import Live
from rich.text import Text

from discovery.signals import SignalQueue
from politics.cli.common import pause
from politics.cli.output.terminal import out, screen_lines

REFRESH_SECONDS = 1.0


def refresh_forever(first: Text | str, render: Callable[[], Text | str]) -> NoReturn:
    """Show `first`, and then `render()` every second. A terminal redraws `Text` in place; JSON strings are appended.

    Ctrl-C interrupts `render`. SIGTERM is handled between calls, so that the cursor is restored.
    """
    with SignalQueue(signal.SIGTERM) as signals:
        if isinstance(first, str) or not out.is_live:
            out.print(first)
            while True:
                pause(signals, REFRESH_SECONDS)
                out.print(render())
        with Live(_folded(first), console=out, auto_refresh=False) as display:
            while True:
                pause(signals, REFRESH_SECONDS)
                display.update(_folded(render()), refresh=True)


def _folded(text: Text | str) -> Text:
    return Text("\n").join(screen_lines(Text.assemble(text)))
