"""What the commands have in common: the options that name a store, how to wait, and how to print."""

import contextlib
import os
import queue
import re
import signal
import sys
from collections.abc import Callable, Iterator, Sequence
from shlex import quote
from typing import Annotated, Any

import tenacity
import typer
from rich.cells import cell_len
from rich.console import Console
from rich.text import Text

from discovery.signals import SignalQueue
from election import Register, StoreUnavailable
from election.clock import SystemClock
from election.stores import redacted
from politics.settings import default_store, explain_default_store, find_store


def printable(text: str) -> str:
    """Return a text as one line that holds no commands for a terminal. A control sign becomes a �."""
    return "".join(
        char if char.isprintable() else " " if char.isspace() else "\N{REPLACEMENT CHARACTER}" for char in text
    )


def styled(*parts: str | tuple[str, str]) -> Text:
    """Return a line of texts, each of which may have a style: `("danger", "red")`."""
    pairs = [(part, "") if isinstance(part, str) else part for part in parts]
    return Text.assemble(*((printable(text), style) for text, style in pairs))


class _Console(Console):
    """Prints every text as it is. Names come from strangers: nothing in them counts as markup, an emoji or a command.

    All commands print through this class, either plain texts or what `styled` has made.
    """

    def __init__(self, **options: Any) -> None:
        super().__init__(markup=False, emoji=False, highlight=False, **options)

    @property
    def is_screen(self) -> bool:
        """Whether people read it on a terminal. rich also takes a file for one if `$FORCE_COLOR` is set."""
        return self.is_terminal and self.file.isatty()

    @property
    def is_live(self) -> bool:
        """Whether what is on the screen can be replaced."""
        return self.is_screen and not self.is_dumb_terminal

    def on_broken_pipe(self) -> None:
        """End the command if nobody reads what it prints. That nobody reads its complaints does not end it."""
        if self.stderr:
            self.quiet = True
        else:
            super().on_broken_pipe()

    def render_str(self, text: str, **options: Any) -> Text:
        return super().render_str(printable(text), **options)


# Output that is piped is not cut to the width of a terminal. On a terminal, `wrapped` breaks lines between words.
# A stream is None if the process was started without it, as some service managers do.
out = _Console(soft_wrap=True, width=None if sys.stdout and sys.stdout.isatty() else 240)
err = _Console(soft_wrap=True, stderr=True)

ALIGNED = 30
"""If lines would be too long, cells are aligned only up to this width. A wider one moves the rest of its line."""
BELOW = 4
"""How far a cell is indented that has no room in its column, and is written below its line."""

WORDS = re.compile(
    r"\s*(?:`[^`]+`|(?<=[:>] )(?:openssl|pip|politics|uv pip|\S+ -m pip) .+?(?=;|,? \(|\.?$)|[^\s`]+|`)++\s*"
)
"""A word, or a command that people copy. It takes linear time, since a service may answer with megabytes."""


def wrapped(text: Text, console: _Console, indent: int = 0) -> Text:
    """Return a text whose lines end between words if `console` is a terminal. All but the first are indented.

    No line ends inside a command or a URL. If one is longer than a line, the terminal continues it below, and copies it
    as a whole.
    """
    if not console.is_screen:
        return text
    ends, used = [], 0
    for found in WORDS.finditer(text.plain):
        if used > indent and used + cell_len(found[0].rstrip()) > console.width:
            ends.append(found.start())
            used = indent
        used += cell_len(found[0])
    lines = text.divide(ends)
    for line in lines:
        line.rstrip()
    return Text("\n" + " " * indent).join(lines)


def lines_of(text: Text) -> list[Text]:
    """Return the lines that a text takes on the terminal. A live display would cut off what is longer."""
    return [*text.wrap(out, out.width, overflow="fold")]


def widths_of(rows: Sequence[Sequence[str]]) -> list[int]:
    """Return how wide each column is. A Chinese character takes two columns of the terminal."""
    return [max(map(cell_len, column)) for column in zip(*rows, strict=True)]


def fits(rows: Sequence[Sequence[str]]) -> bool:
    """Return whether each of these rows has room in one line."""
    widths = widths_of(rows)
    return sum(widths) + 2 * (len(widths) - 1) <= out.width


def aligned(rows: Sequence[Sequence[str]]) -> list[Text]:
    """Return a text for each row, with the cells of a column below each other. Nothing is cut off.

    On a terminal, a cell that has no room in its line is written below it. Elsewhere each row is one line.
    """
    rows = [[printable(cell) for cell in row] for row in rows]
    widths = widths_of(rows)
    if not fits(rows):
        widths = [min(ALIGNED, width) for width in widths]
        if out.is_screen:
            excess, widest = sum(widths) + 2 * (len(widths) - 1) - out.width, max(widths)
            if 0 < excess <= widest - ALIGNED // 2:  # then all other columns have room
                widths[widths.index(widest)] -= excess
            return [Text("\n").join(_folded(row, widths)) for row in rows]
    padded = ((cell + " " * (width - cell_len(cell)) for cell, width in zip(row, widths, strict=True)) for row in rows)
    return [Text("  ".join(row).rstrip()) for row in padded]


def _folded(row: Sequence[str], widths: Sequence[int]) -> Iterator[Text]:
    """Yield the lines of a row. A cell stands in its column, or below the line, or behind another cell there."""
    line, start = "", 0
    for cell, width in zip(row, widths, strict=True):
        used, end = cell_len(line), start + cell_len(cell)
        if not start or (end <= out.width and (not line or used + 2 <= start)):
            line += " " * (start - used) + cell
        elif start >= out.width and used + 2 + cell_len(cell) <= out.width:
            line += f"  {cell}"
        else:
            yield wrapped(Text(line.rstrip()), out, BELOW)
            line = " " * (start if end <= out.width else BELOW) + cell
        start += width + 2
    yield wrapped(Text(line.rstrip()), out, BELOW)


StoreOption = Annotated[
    str | None,
    typer.Option(
        "--store",
        metavar="URL",
        help="The store of the leases: memcached://host:port[,…], quorum+memcached://a,b,c, postgresql://…, mysql://…, "
        "redis://…, etcd://…, zookeeper://…, sqlite:///path or memory://. "
        "Default: $POLITICS_STORE, else a file of this user on this machine.",
        show_default=False,
    ),
]
ServersOption = Annotated[
    list[str] | None,
    typer.Option(
        "--servers",
        metavar="HOST:PORT",
        help="A memcached server, instead of --store. Repeat it, or use commas, for several.",
        show_default=False,
    ),
]


@contextlib.contextmanager
def register_of(store: str | None, servers: list[str] | None) -> Iterator[Register]:
    """Open the store that the options name, until the block ends. If nothing names one, print a warning.

    The warning comes each time. So if you copy a line of a crontab to several machines, cron mails you that each has a
    leader of its own. There is no warning if you name a file with `--store sqlite:///…`.
    """
    if store is None and not servers and not os.environ.get("POLITICS_STORE"):
        store = default_store()
        complain(
            f"{explain_default_store()}, so this counts for this user on this machine alone: "
            "add --servers, or set $POLITICS_STORE"
        )
    with contextlib.closing(find_store(store, as_typed(servers))) as register:
        yield register


def as_typed(servers: list[str] | None) -> str | None:
    """Return the values of `--servers` as one text, since one of them may come from a variable that lists several."""
    return ",".join(servers) if servers else None


def name_of_store(store: str | None, servers: list[str] | None) -> str:
    """Return the address of the store that the options name, without its password, so that it may be shown."""
    return str(redacted(store or as_typed(servers) or default_store()))


def same_store(store: str | None, servers: list[str] | None) -> str:
    """Return the options that name this store, with a blank before them, for a command that people copy."""
    typed = f" --store {quote(str(redacted(store)))}" if store else ""
    return f"{typed} --servers {quote(as_typed(servers) or '')}" if servers else typed


_HARMLESS = {0, *(getattr(signal, name, 0) for name in ("SIGCHLD", "SIGWINCH"))}  # Windows has neither


def pause(signals: SignalQueue, seconds: float) -> None:
    """Wait `seconds`, or until a 0 is put into the queue.

    Raises:
        typer.Exit: a signal arrived that ends this command, with 128 plus its number.
    """
    with contextlib.suppress(queue.Empty):
        number = signals.get(timeout=seconds)
        if number not in _HARMLESS:
            raise typer.Exit(128 + number)


def when_the_store_answers(
    signals: SignalQueue, end: float, longest: float, say: Callable[[str], None]
) -> tenacity.Retrying:
    """Return a tenacity object that calls a function again until the store answers.

    The pauses grow from a fortieth of `longest`. They have jitter, so that many clients do not come back at one moment.
    At `end` the function is called for the last time, and its error is raised.

    Args:
        signals: a signal ends the waiting at once, as for `pause`.
        end: when to give up, in seconds on the system's clock.
        longest: seconds that one wait may take.
        say: called before each wait, with what is waited for.
    """
    now = SystemClock().now
    jitter = tenacity.wait_random_exponential(multiplier=longest / 20, min=longest / 40, max=longest)

    def wait(state: tenacity.RetryCallState) -> float:
        return max(0.0, min(jitter(state), end - now()))

    return tenacity.Retrying(
        retry=tenacity.retry_if_exception(lambda exc: isinstance(exc, StoreUnavailable) and not exc.permanent),
        stop=lambda _: now() >= end,
        wait=wait,
        sleep=lambda seconds: pause(signals, seconds),
        before_sleep=lambda state: say(f"waiting for the store: {state.outcome.exception() if state.outcome else ''}"),
        reraise=True,
    )


def span(seconds: float) -> str:
    """Return a length of time in its two largest units: 3 d 4 h, 5 min 20 s, 0.3 s."""
    if seconds < 60:
        return f"{seconds:.0f} s" if seconds >= 10 else f"{seconds:.1f} s"
    units = (("d", 86400), ("h", 3600), ("min", 60), ("s", 1))
    first = next(number for number, (_, size) in enumerate(units) if seconds >= size)
    (large, size), (small, part) = units[first : first + 2]
    whole, rest = divmod(seconds, size)
    return f"{whole:.0f} {large} {rest // part:.0f} {small}"


def say(text: str, indent: int = 0) -> None:
    """Print a text on standard output. If it takes several lines on a terminal, all but the first are indented."""
    out.print(wrapped(styled(text), out, indent))


def why_not_bound(exc: OSError) -> str:
    """Return why an address cannot be used. Newer Pythons add which one it is, and that is said already."""
    return str(exc.strerror or exc).partition(" (while attempting")[0]


def complain(trouble: object) -> None:
    """Print one line on standard error, if that can be written."""
    with contextlib.suppress(OSError):
        err.print(wrapped(styled(("politics:", "red"), f" {trouble}"), err))
