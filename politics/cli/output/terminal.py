"""The consoles that every command prints through, and the wrapping of text and tables for them."""

import functools
import re
import sys
from collections.abc import Iterable, Iterator, Sequence
from typing import Any

from rich.cells import cell_len
from rich.console import Console
from rich.segment import Segments
from rich.text import Text

from politics.runtime.terminal_size import replace_zero_size


def printable(text: str) -> str:
    """Return `text` as one line that is safe for a terminal. Control characters become �."""
    if text.isprintable():
        return text
    return "".join(char if char.isprintable() else _substitute_for(char) for char in text)


def _substitute_for(unprintable: str) -> str:
    return " " if unprintable.isspace() else "\N{REPLACEMENT CHARACTER}"


def styled(*parts: str | tuple[str, str]) -> Text:
    """Join strings and `(string, style)` pairs into one sanitized line."""
    pairs = [(part, "") if isinstance(part, str) else part for part in parts]
    return Text.assemble(*((printable(text), style) for text, style in pairs))


class _Console(Console):
    """A console that prints strings literally, ignoring markup, emoji codes and escape sequences.

    Names can come from untrusted peers, so every command prints through this class: plain strings or `styled` text.
    """

    def __init__(self, **options: Any) -> None:
        super().__init__(markup=False, emoji=False, highlight=False, **options)
        replace_zero_size(self)

    @property
    def is_screen(self) -> bool:
        """Whether the output is a real terminal. `is_terminal` is also true for files if `$FORCE_COLOR` is set."""
        return self.is_terminal and self.file.isatty()

    @property
    def is_live(self) -> bool:
        """Whether the screen can be redrawn in place."""
        return self.is_screen and not self.is_dumb_terminal

    def print_lines(self, lines: Iterable[Text]) -> None:
        """Print texts that need no wrapping, each on a line of its own. `print` would lay them out, which is slow."""
        self.print(Segments(segment for line in lines for segment in line.render(self, end="\n")))

    def on_broken_pipe(self) -> None:
        """Exit if stdout is closed. A closed stderr is only silenced."""
        if self.stderr:
            self.quiet = True
        else:
            super().on_broken_pipe()

    def render_str(self, text: str, **options: Any) -> Text:
        return super().render_str(printable(text), **options)


_PIPE_WIDTH = 240
# `sys.stdout` is None if the process was started without it, as some service managers do.
_stdout_is_terminal = sys.stdout and sys.stdout.isatty()

# Piped output is not wrapped. On a terminal, `wrapped` breaks lines between words.
out = _Console(soft_wrap=True, width=None if _stdout_is_terminal else _PIPE_WIDTH)
err = _Console(soft_wrap=True, stderr=True)

MAX_PADDED_WIDTH = 30
"""If a table is too wide, columns are padded only up to this width."""
CONTINUATION_INDENT = 4
"""The indent of a cell that does not fit on its row's line."""
_COLUMN_GAP = "  "

_QUOTED = r"""(?:'[^']*'|"'")"""  # a part of an argument, as `shlex.quote` writes it
UNBREAKABLE = re.compile(
    r"\s*(?:"
    rf"`politics (?:{_QUOTED}|[^`])*+`?"  # a command in backticks, whose quoted arguments may contain more of them
    r"|`[^`]+`"  # anything else in backticks
    r"|(?<=[:>] )(?:openssl|pip|politics|uv pip|\S+ -m pip) "  # a command after ": " or "-> ",
    rf"(?>{_QUOTED}|.)+?(?=;|,? \(|\.?$)"  # with its arguments up to the end of the clause
    r"|[^\s`]+"  # a word
    r"|`"  # an unpaired backtick
    r")++\s*"
)
"""Matches a word, or a shell command that users may copy. Linear time, because a service can return megabytes."""
_COMMAND_START = re.compile(r" *`?politics ")
_ARGUMENT = re.compile(rf"\s*(?:{_QUOTED}|\S)++\s*")


def wrapped(text: Text, console: _Console, indent: int = 0) -> Text:
    """Word-wrap `text` if `console` is a terminal, indenting continuation lines.

    Commands and URLs are never broken. The terminal soft-wraps long ones, so they can still be copied in one piece.
    """
    if not console.is_screen:
        return text
    return Text("\n" + " " * indent).join(_divided(text, UNBREAKABLE, console.width, indent))


def _divided(text: Text, unbreakable: re.Pattern[str], width: int, indent: int) -> list[Text]:
    """Divide `text` into lines between the matches of `unbreakable`. All but the first leave room for `indent`."""
    ends = []
    used = 0
    for found in unbreakable.finditer(text.plain):
        if used > indent and used + cell_len(found[0].rstrip()) > width:
            ends.append(found.start())
            used = indent
        used += cell_len(found[0])
    lines = text.divide(ends)
    for line in lines:
        line.rstrip()
    return [*lines]


def screen_lines(text: Text) -> list[Text]:
    """Split `text` into screen lines. A live display would otherwise crop long lines."""
    lines = text.split(allow_blank=True)
    return [*Text("\n").join(map(_continued, lines)).wrap(out, out.width, overflow="fold")]


def _continued(line: Text) -> Text:
    """Break a command that is too wide with backslashes. A shell would otherwise run it without its last options."""
    if not _COMMAND_START.match(line.plain) or line.cell_len <= out.width:
        return line
    parts = _divided(line, _ARGUMENT, out.width - len(" \\"), CONTINUATION_INDENT)
    return Text(" \\\n" + " " * CONTINUATION_INDENT).join(parts)


def column_widths(rows: Sequence[Sequence[str]]) -> list[int]:
    """Return each column's width in terminal cells, where a CJK character takes two."""
    return [max(map(cell_len, set(column))) for column in zip(*rows, strict=True)]


def fits(rows: Sequence[Sequence[str]]) -> bool:
    """Return whether the table fits the output's width."""
    return _table_width(column_widths(rows)) <= out.width


def _table_width(widths: Sequence[int]) -> int:
    return sum(widths) + len(_COLUMN_GAP) * (len(widths) - 1)


def aligned(rows: Sequence[Sequence[str]]) -> list[Text]:
    """Format a table as one `Text` per row, without truncating anything.

    On a terminal, a cell that does not fit moves to the next line. In piped output each row is one line.
    """
    rows = [row if "".join(row).isprintable() else [*map(printable, row)] for row in rows]
    widths = column_widths(rows)
    if _table_width(widths) > out.width:
        widths = [min(MAX_PADDED_WIDTH, width) for width in widths]
        if out.is_screen:
            excess = _table_width(widths) - out.width
            widest = max(widths)
            min_shrunk_width = MAX_PADDED_WIDTH // 2
            if 0 < excess <= widest - min_shrunk_width:  # shrinking the widest column is enough
                widths[widths.index(widest)] -= excess
            return [Text("\n").join(_fold_row(row, widths)) for row in rows]
    return [_pad_row(row, widths) for row in rows]


def _pad_row(row: Sequence[str], widths: Sequence[int]) -> Text:
    return Text(_COLUMN_GAP.join(map(_pad_cell, row, widths, strict=True)).rstrip())


@functools.lru_cache(maxsize=4096)  # a long table repeats its names, hosts and outcomes
def _pad_cell(cell: str, width: int) -> str:
    return cell + " " * (width - cell_len(cell))


def _fold_row(row: Sequence[str], widths: Sequence[int]) -> Iterator[Text]:
    """Yield the lines of one row, keeping each cell in its column where possible."""
    gap = len(_COLUMN_GAP)
    line = ""
    start = 0  # of the current column
    for cell, width in zip(row, widths, strict=True):
        used = cell_len(line)
        fits_in_column = start + cell_len(cell) <= out.width
        fits_after_line = used + gap + cell_len(cell) <= out.width
        is_column_free = not line or used + gap <= start
        is_column_off_screen = start >= out.width
        if start == 0 or (fits_in_column and is_column_free):
            line += " " * (start - used) + cell
        elif is_column_off_screen and fits_after_line:
            line += _COLUMN_GAP + cell
        else:
            yield wrapped(Text(line.rstrip()), out, CONTINUATION_INDENT)
            indent = start if fits_in_column else CONTINUATION_INDENT
            line = " " * indent + cell
        start += width + gap
    yield wrapped(Text(line.rstrip()), out, CONTINUATION_INDENT)


def print_wrapped(text: str, indent: int = 0) -> None:
    """Print `text` to stdout, word-wrapped on a terminal."""
    out.print(wrapped(styled(text), out, indent))
