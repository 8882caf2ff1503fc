"""A line on the terminal of the feeder that shows how far the feed is."""

from __future__ import annotations

import contextlib
import sys
from collections.abc import Iterator
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from politics.sharing.feeds.coordinator import FeedCoordinator


def is_seen(wanted: bool) -> bool:
    """Return whether somebody who wants to see how far it is looks at a terminal."""
    return wanted and bool(sys.stderr) and sys.stderr.isatty()


@contextlib.contextmanager
def showing(feeding: FeedCoordinator, name: str, wanted: bool) -> Iterator[None]:
    """Show while the block runs how many items are done, how fast, and by how many workers.

    Args:
        feeding: the feed.
        name: its name.
        wanted: False: show nothing. Nothing is shown either if standard error is no terminal.
    """
    if not is_seen(wanted):
        yield
        return
    from rich.console import Console  # here, because most feeders are daemons
    from rich.progress import Progress, ProgressColumn, SpinnerColumn, Task, TimeElapsedColumn
    from rich.text import Text

    first = feeding.look()["done"]

    class Done(ProgressColumn):
        def render(self, task: Task) -> Text:
            now = feeding.look()
            rate = (now["done"] - first) / max(task.elapsed or 0.0, 0.1)
            of = f" of {now['items']:,}" if now["items"] else ""  # known when the source has ended
            return Text(f"{name}: {now['done']:,}{of} items done, {rate:,.0f}/s, workers: {len(now['hands'])}")

    with Progress(SpinnerColumn(), Done(), TimeElapsedColumn(), console=Console(stderr=True)) as shown:
        if first:
            shown.console.print(Text(f"{name}: going on after {first:,} items, which are done"))
        shown.add_task(name, total=None)
        yield
