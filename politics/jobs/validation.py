"""Checks of what you put into a job, and the form in which both databases can keep it."""

from __future__ import annotations

import re
from collections.abc import Callable
from datetime import datetime, timedelta
from typing import Any

from politics.jobs.errors import BadJob
from politics.jobs.transitions import When
from politics.jobs.typed_json import as_json, dumps, loads

MAX_BYTES = 1 << 20
"""The size of a job's data as JSON in UTF-8, at most. Put larger data into a file, and its name into the job."""
MAX_ERROR = 20_000
"""Characters of an error that are kept: half of them before its message, and half from there on."""
TRACEBACK = "Traceback (most recent call last):\n"


def encoded(data: Any) -> str:
    """Return data as the text that a database keeps; raise BadJob if they cannot travel, or are too large."""
    try:
        text = dumps(data)
    except (TypeError, ValueError, RecursionError) as error:
        known = "must be what JSON can say, or times, Decimal, UUID and bytes (in the place of an object its id)"
        raise BadJob(f"the data of a job, and its result, {known}: {error}") from error
    # The text is in ASCII, since some databases have an old encoding. There 東 takes six bytes, but it counts as three.
    if len(text) > MAX_BYTES:
        size = len(dumps(data, ascii_only=False).encode(errors="replace"))
        if size > MAX_BYTES:
            limit = f"at most {MAX_BYTES} are allowed. Put them into a file, say, and pass its name"
            raise BadJob(f"{size} bytes are too much for a job: {limit}")
    return text


def decoded(text: str, read: Callable[[str], Any] = loads) -> Any:
    """Return what was put, or the text itself if it is none of ours: somebody may have written it by hand."""
    try:
        return read(text)
    except (ValueError, RecursionError):
        return text


def to_display_json(text: str) -> Any:
    """Return what was put as JSON, for people and other programs."""
    return decoded(text, as_json)


def checked_time(when: When) -> When:
    """Return `when`; raise BadJob if it is no time, or one without a timezone, which means another moment elsewhere."""
    if isinstance(when, datetime) and when.tzinfo is None:
        raise BadJob(f"run_at={when} needs a timezone: datetime.now(UTC) has one, and .astimezone() adds yours")
    if when is not None and not isinstance(when, datetime | timedelta):
        raise BadJob(f"run_at={when!r} must be a datetime with a timezone, or a timedelta from now")
    return when


def checked_priority(priority: int) -> int:
    """Return a number that fits into the column; raise BadJob if it does not."""
    if not isinstance(priority, int) or not -(2**31) <= priority < 2**31:
        raise BadJob(f"priority={priority!r} must be a whole number of at most 31 bits")
    return int(priority)


def checked_key(key: str | None) -> str | None:
    """Return a key that an index can keep; raise BadJob if it cannot."""
    if key is None or (isinstance(key, str) and key.isprintable() and 0 < len(key.encode()) <= 500):
        return key
    raise BadJob(f"key={key!r:.99} must be a text of 1 to 500 printable bytes")


def legible(error: str) -> str:
    """Return an error's text, without what a database refuses: null characters and lone surrogates.

    If it is too long, the middle of the traceback and the end of the message are left out.
    """
    if len(error) > MAX_ERROR:
        at, half = _raised(error), MAX_ERROR // 2
        end = error[max(0, at - half) : at].partition("\n")[2]
        error = (error[:at] if at <= half else f"{TRACEBACK}  ...\n{end}") + error[at : at + half]
    return error.replace("\0", "\\0").encode(errors="backslashreplace").decode()


def error_summary(error: str) -> str:
    """Return the first line of the last error in a traceback, or of a text without a traceback.

    The last line would say less: the messages of databases end with a lone `^`, and exception groups with dashes.
    """
    return error[_raised(error) :].partition("\n")[0].strip()


def _raised(error: str) -> int:
    """Return where the message of the last error begins."""
    start = error.rfind(TRACEBACK)
    begin = 0 if start < 0 else start + len(TRACEBACK)
    found = re.compile(r"^(?: *\| )?([^\s+].*)", re.MULTILINE).search(error, begin)  # exception groups have a margin
    return found.start(1) if found else begin
