"""The progress line on the feeder's terminal."""

from __future__ import annotations

import contextlib
import sys
from collections.abc import Iterator
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from politics.sharing.feeds.coordinator import FeedCoordinator


def is_progress_visible(enabled: bool) -> bool:
    """Return whether progress is enabled and stderr is a terminal."""
    return enabled and bool(sys.stderr) and sys.stderr.isatty()


@contextlib.contextmanager
def show_progress(coordinator: FeedCoordinator, name: str, enabled: bool) -> Iterator[None]:
    """Show the items done, the rate and the number of workers during the block, if `is_progress_visible`."""
    if not is_progress_visible(enabled):
        yield
        return
    from rich.console import Console  # imported lazily: most feeders have no terminal
    from rich.progress import Progress, ProgressColumn, SpinnerColumn, Task, TimeElapsedColumn
    from rich.text import Text

    from politics.runtime.terminal_size import replace_zero_size

    first = coordinator.status()["done"]

    class Done(ProgressColumn):
        def render(self, task: Task) -> Text:
            status = coordinator.status()
            rate = (status["done"] - first) / max(task.elapsed or 0.0, 0.1)
            total = f" of {status['items']:,}" if status["items"] else ""  # unknown until the source is exhausted
            return Text(f"{name}: {status['done']:,}{total} items done, {rate:,.0f}/s, workers: {len(status['hands'])}")

    console = Console(stderr=True)
    replace_zero_size(console)
    with Progress(SpinnerColumn(), Done(), TimeElapsedColumn(), console=console) as display:
        if first:
            display.console.print(Text(f"{name}: resuming after {first:,} finished items"))
        display.add_task(name, total=None)
        yield
