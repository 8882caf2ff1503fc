"""The progress line on the feeder's terminal."""

from __future__ import annotations

import contextlib
import sys
from collections.abc import Iterator
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from politics.sharing.feeds.coordinator import FeedCoordinator


def is_seen(wanted: bool) -> bool:
    """Return whether progress is enabled and stderr is a terminal."""
    return wanted and bool(sys.stderr) and sys.stderr.isatty()


@contextlib.contextmanager
def showing(feeding: FeedCoordinator, name: str, wanted: bool) -> Iterator[None]:
    """Show the items done, the rate and the number of workers during the block, if `is_seen`."""
    if not is_seen(wanted):
        yield
        return
    from rich.console import Console  # imported lazily: most feeders have no terminal
    from rich.progress import Progress, ProgressColumn, SpinnerColumn, Task, TimeElapsedColumn
    from rich.text import Text

    first = feeding.look()["done"]

    class Done(ProgressColumn):
        def render(self, task: Task) -> Text:
            now = feeding.look()
            rate = (now["done"] - first) / max(task.elapsed or 0.0, 0.1)
            of = f" of {now['items']:,}" if now["items"] else ""  # unknown until the source is exhausted
            return Text(f"{name}: {now['done']:,}{of} items done, {rate:,.0f}/s, workers: {len(now['hands'])}")

    with Progress(SpinnerColumn(), Done(), TimeElapsedColumn(), console=Console(stderr=True)) as shown:
        if first:
            shown.console.print(Text(f"{name}: resuming after {first:,} finished items"))
        shown.add_task(name, total=None)
        yield
