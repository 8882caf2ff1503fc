"""The log of `politics run`: lines for people, or one JSON object per line. It goes on whatever the program does."""

import datetime
import enum
import io
import json
import logging
import os
import re
import select
import sys
from collections.abc import Callable
from typing import TYPE_CHECKING, Any

from election.runtime.loggers import LOGGER_PREFIXES

if TYPE_CHECKING:
    from _typeshed import ReadableBuffer

_OF_EVERY_RECORD = vars(logging.makeLogRecord({})).keys() | {"message", "asctime", "taskName"}


class LogLevel(enum.StrEnum):
    """How much is logged."""

    DEBUG = "debug"
    INFO = "info"
    WARNING = "warning"
    ERROR = "error"


class JSONFormatter(logging.Formatter):
    """Formats a record as one line of JSON: its time, level, logger, pid and message, and the fields of its event."""

    def format(self, record: logging.LogRecord) -> str:
        """Return the line. A traceback is in `error`. A value that JSON does not have is written as its `repr`."""
        time = datetime.datetime.fromtimestamp(record.created, datetime.UTC).isoformat(timespec="milliseconds")
        line: dict[str, object] = {
            "time": time.replace("+00:00", "Z"),
            "level": record.levelname.lower(),
            "logger": record.name,
            "pid": record.process,
            "message": record.getMessage(),
        }
        line |= {
            name: _plain(value)
            for name, value in vars(record).items()
            if name not in _OF_EVERY_RECORD and name not in line
        }
        if record.exc_info:
            line["error"] = self.formatException(record.exc_info)
        return json.dumps(line, default=repr)


class LineFormatter(logging.Formatter):
    """Formats a record as a line for people, with a traceback below it.

    Texts of errors come from anywhere. So nothing in them commands a terminal, and none of their lines looks like the
    beginning of a record.
    """

    def __init__(self) -> None:
        super().__init__("%(asctime)s %(levelname)s %(process)d %(message)s")

    def format(self, record: logging.LogRecord) -> str:
        """Return the line, and the lines of a traceback."""
        return _BEGINNING.sub("| ", super().format(record))

    def formatMessage(self, record: logging.LogRecord) -> str:  # noqa: N802 (logging calls it so)
        """Return the line. Messages of ours are one line each, and those of the program are as it wants them."""
        line = super().formatMessage(record)
        return _escaped(line, keep="") if record.name.partition(".")[0] in LOGGER_PREFIXES else line

    def formatException(self, *exc_info: Any) -> str:  # noqa: N802
        """Return the traceback, with the lines that it has."""
        return _escaped(super().formatException(*exc_info), keep="\n\t")


class JournalHandler(logging.StreamHandler[Any]):
    """Writes for systemd's journal, which takes the level of a line from its beginning: see `sd-daemon(3)`.

    Without that, `journalctl --priority err` shows no error.
    """

    LEVELS = ((logging.CRITICAL, 2), (logging.ERROR, 3), (logging.WARNING, 4), (logging.INFO, 6), (0, 7))

    def format(self, record: logging.LogRecord) -> str:
        """Return the record, with its level before each line."""
        number = next(number for least, number in self.LEVELS if record.levelno >= least)
        return "\n".join(f"<{number}>{line}" for line in super().format(record).split("\n"))


def is_journal(stream: Any) -> bool:
    """Return whether systemd has connected this stream to its journal."""
    try:
        found = os.fstat(stream.fileno())
    except (OSError, ValueError, AttributeError):  # it is that of a test, or closed, or None
        return False
    return os.environ.get("JOURNAL_STREAM") == f"{found.st_dev}:{found.st_ino}"


_BEGINNING = re.compile(r"(?<=\n)(?=\s*\d{4}-\d\d-\d\d )")
"""Where a line begins as a record does, after the first."""


def _escaped(text: str, keep: str) -> str:
    """Return a text whose control signs are written as Python writes them, but for those in `keep`."""
    if text.isprintable():
        return text
    return "".join(
        sign if sign.isprintable() or sign in keep else sign.encode("unicode_escape").decode() for sign in text
    )


AT_ONCE = 512
"""Bytes that a pipe takes without waiting if it takes any, on every system."""
PATIENCE = 1.0
"""Seconds for which the first write waits for the reader of a pipe that is full."""


class LastingFile(io.FileIO):
    """Standard output or standard error of a process that goes on when nobody reads it any more.

    The reader of a pipe may end or stand still, a terminal may close, a disk may be full. What cannot be written is
    dropped. Otherwise each `print` of the work would fail or hang, and so the work.

    Args:
        number: the descriptor.
        say: called with the first error.
    """

    def __init__(self, number: int, say: Callable[[OSError], object]) -> None:
        super().__init__(number, "w", closefd=False)
        self._say, self._said = say, False

    def write(self, data: "ReadableBuffer", /) -> int:
        """Write some of the data, or drop it; return how many bytes that were."""
        data = memoryview(data).cast("B")[:AT_ONCE]
        try:
            # Windows can ask this of sockets only.
            if sys.platform != "win32" and not select.select([], [self], [], 0.0 if self._said else PATIENCE)[1]:
                raise OSError("it is full, and nobody reads it")
            return super().write(data) or 0
        except OSError as exc:
            said, self._said = self._said, True
            if not said:
                self._say(exc)
            return len(data)


class AtOnce(io.BufferedWriter):
    """Writes at once what it gets, as `python -u` and `$PYTHONUNBUFFERED` want it."""

    def write(self, data: "ReadableBuffer", /) -> int:
        """Write all of the data."""
        written = super().write(data)
        self.flush()
        return written


def _let_last(stream: Any, say: Callable[[OSError], object] = lambda _: None) -> Any:
    """Return a stream like standard output or standard error that writes each line at once, and drops what fails."""
    if stream not in (sys.__stdout__, sys.__stderr__) or not isinstance(stream, io.TextIOWrapper):
        return stream  # it is that of a test, say, or None
    stream.flush()
    return io.TextIOWrapper(
        (AtOnce if stream.write_through else io.BufferedWriter)(LastingFile(stream.fileno(), say)),
        encoding=stream.encoding,
        errors=stream.errors,
        line_buffering=True,  # a service's journal has what the work prints at once, and not after 8 KB
        write_through=stream.write_through,
    )


def _plain(value: object) -> object:
    """Return a value that JSON has, or else its `repr`: a dictionary with other keys than texts, say, or nan."""
    try:
        json.dumps(value, default=repr, allow_nan=False)
    except (TypeError, ValueError, RecursionError):
        return repr(value)
    return value


def configure(level: LogLevel, *, as_json: bool) -> None:
    """Log to standard error, from `level` on."""
    sys.stderr = _let_last(sys.stderr)
    handler = JournalHandler() if is_journal(sys.stderr) else logging.StreamHandler()
    handler.setFormatter(JSONFormatter() if as_json else LineFormatter())
    number = logging.getLevelNamesMapping()[level.name]
    logging.basicConfig(level=number, handlers=[handler])
    if handler in logging.getLogger().handlers:  # or else somebody has configured logging, such as pytest
        for name in LOGGER_PREFIXES:  # the program may set another level for all loggers
            logging.getLogger(name).setLevel(number)

    def say(error: OSError) -> None:
        # Not by way of a logger: the program may log to standard output, which is just being written.
        text = f"standard output cannot be written, so what the program prints is lost: {error}"
        fields = {"name": "politics", "levelname": "WARNING", "levelno": logging.WARNING, "msg": text}
        handler.handle(logging.makeLogRecord(fields))

    sys.stdout = _let_last(sys.stdout, say)


def hear_again() -> None:
    """Undo `logging.disable` for our loggers, after a program was imported that has called it for all."""
    if disabled := logging.root.manager.disable:
        logging.disable(logging.NOTSET)
        logging.root.setLevel(max(logging.root.level, disabled + 1))
