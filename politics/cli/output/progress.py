"""A display that a slow command redraws in place, and removes when it has finished."""

import contextlib
from collections.abc import Callable, Iterator

from rich.live_render import LiveRender
from rich.text import Text

from politics.cli.output.terminal import out, screen_lines


@contextlib.contextmanager
def progress_display() -> Iterator[Callable[[Text], None]]:
    """Yield a function that replaces the displayed text. It prints nothing unless the screen can be redrawn.

    After an error or Ctrl-C, the last text stays. Unlike rich's `Live`, this leaves the cursor visible, so a signal
    needs no handler.
    """
    display = LiveRender("")

    def show(text: Text) -> None:
        if out.is_live:
            erase = display.position_cursor()
            # The empty last line keeps the cursor below the text.
            display.set_renderable(Text("\n").join([*screen_lines(text), Text()]))
            with out:
                out.control(erase)
                out.print(display, end="")

    yield show
    out.control(display.position_cursor())
