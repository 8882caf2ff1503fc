"""Validate and encode a job's data, options and errors for storage."""

import re
from collections.abc import Callable
from datetime import datetime, timedelta
from typing import Any

from election.stores.urls.masking import mask_passwords
from politics.jobs.errors import BadJob
from politics.jobs.transitions import When
from politics.jobs.typed_json import MAX_DATA_BYTES, as_json, dumps, loads

MAX_ERROR_CHARS = 20_000
"""The limit for a stored error: half for the traceback and half for the message."""
TRACEBACK = "Traceback (most recent call last):\n"
_MESSAGE_LINE = re.compile(r"^(?: *\| )?([^\s+].*)", re.MULTILINE)
"""A line of a traceback that is not indented, apart from the `| ` margin of an exception group."""


def encoded(data: Any) -> str:
    """Serialize job data. Raise `BadJob` if it is unsupported or too large."""
    try:
        text = dumps(data)
    except BadJob:  # it is too large
        raise
    except (TypeError, ValueError, RecursionError) as error:
        supported = "JSON values, dates, times, Decimal, UUID and bytes"
        raise BadJob(f"Cannot serialize job data: {error}. Use {supported}, and pass other objects by id") from error
    # The stored text is ASCII, for databases with legacy encodings. 東 takes six bytes there, but counts as three.
    if len(text) > MAX_DATA_BYTES:
        size = len(dumps(data, ascii_only=False).encode(errors="replace"))
        if size > MAX_DATA_BYTES:
            raise BadJob(
                f"The job data has {size} bytes, but at most {MAX_DATA_BYTES} are allowed. "
                "Store it in a file and pass the path"
            )
    return text


def decoded(text: str, read: Callable[[str], Any] = loads) -> Any:
    """Deserialize job data. Malformed text, such as a hand-edited row, is returned unchanged."""
    try:
        return read(text)
    except ValueError, RecursionError:
        return text


def to_display_json(text: str) -> Any:
    """Return job data as plain JSON values, for display."""
    return decoded(text, as_json)


def checked_time(when: When) -> When:
    """Return `when`. Raise `BadJob` for other types and for a naive datetime, which is ambiguous across hosts."""
    if isinstance(when, datetime) and when.tzinfo is None:
        raise BadJob(f"run_at={when} needs a timezone. Use datetime.now(UTC), or add the local one with .astimezone()")
    if when is not None and not isinstance(when, datetime | timedelta):
        raise BadJob(f"run_at={when!r} must be a datetime with a timezone, or a timedelta from now")
    return when


def checked_priority(priority: int) -> int:
    """Return `priority`, or raise `BadJob` if it does not fit the column."""
    if not isinstance(priority, int) or not -(2**31) <= priority < 2**31:
        raise BadJob(f"priority={priority!r} must be a signed 32-bit integer")
    return int(priority)


def checked_key(key: str | None) -> str | None:
    """Return `key`, or raise `BadJob` if it cannot be indexed."""
    if key is None or (isinstance(key, str) and key.isprintable() and 0 < len(key.encode()) <= 500):
        return key
    raise BadJob(f"key={key!r:.99} must be a string of 1 to 500 printable bytes")


def sanitize_error(error: str) -> str:
    """Escape the null characters and lone surrogates in an error, which databases reject, and mask passwords.

    A long error is truncated by dropping the start of the traceback and the end of the message.
    """
    if len(error) > MAX_ERROR_CHARS:
        at = _message_offset(error)
        half = MAX_ERROR_CHARS // 2
        traceback = error[:at]
        message = error[at:]
        if len(traceback) > half:
            last_whole_lines = traceback[-half:].partition("\n")[2]
            traceback = f"{TRACEBACK}  ...\n{last_whole_lines}"
        error = traceback + message[:half]
    return mask_passwords(error).replace("\0", "\\0").encode(errors="backslashreplace").decode()


def error_summary(error: str) -> str:
    """Return the first line of the last exception in a traceback, or of a plain message.

    The last line is often useless: database errors end with a lone `^`, and exception groups with dashes.
    """
    return error[_message_offset(error) :].partition("\n")[0].strip()


def _message_offset(error: str) -> int:
    """Return the offset of the last exception's message."""
    start = error.rfind(TRACEBACK)
    begin = 0 if start < 0 else start + len(TRACEBACK)
    found = _MESSAGE_LINE.search(error, begin)
    return found.start(1) if found else begin
