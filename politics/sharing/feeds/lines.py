"""`lines`: a feed source that reads a text file."""

from __future__ import annotations

import logging
import os
import re
import time
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from discovery.errors import CannotTravel
from election.validation import check_number
from politics.sharing.feeds.encoding import MAX_ITEM_BYTES, JoinedLines, from_buffered, pack
from politics.sharing.feeds.partial_line import PartialLine
from politics.sharing.feeds.position import CheckedPosition
from politics.sharing.feeds.sources import POLL_SECONDS, Source, SourceItems
from politics.sharing.feeds.textfile import CHECKSUM_BYTES, FileChanged, TextFile

log = logging.getLogger("politics")


def lines(
    path: str | os.PathLike[str],
    per_item: int = 100,
    *,
    rescan: bool = False,
    encoding: str = "utf-8",
    errors: str | None = None,
) -> Source:
    r"""Return a source whose items are lists of lines from a file, without line endings.

        feed("clicks", lines("clicks.log.gz", per_item=1000))

    A new feeder resumes in the middle of the file. An unterminated last line is held back until it is complete or the
    file is no longer being written. Byte-order marks are honoured, and gzip, bzip2, xz and zstd are decompressed.

    In a growing file, an unterminated last line waits until the file has no writer and has not changed for 5 s. Only
    the same user's writers on a Linux host are seen.

    If logrotate renames the file, the feeder finishes it. Truncation, or a failover after the rename, stops every loop:
    pass the rotated name, such as `access.log.1`, to resume.

    Args:
        path: the file, which must be the same for every process that may feed.
        per_item: lines per item. The last item may have fewer, and so may items with very long lines.
        rescan: start over at the end of the file, forever.
        encoding: the encoding of a file that has no byte-order mark.
        errors: how to handle undecodable bytes, as for `open`. By default they appear as `\xff`, but a file that is
            clearly not UTF-8 is rejected.

    Raises:
        OSError: `path` does not exist, or is a directory or a glob pattern.
        ValueError: an argument is invalid, or the file is not text.
    """
    check_number(per_item, "per_item", minimum=1, integer=True, error=ValueError)
    if Path(path).is_dir() or (not Path(path).exists() and set("*?[") & set(str(path))):
        advice = "feed their names: feed(…, sorted(Path(…).glob(…)))"
        raise FileNotFoundError(f"{path} is not a single file. To distribute many files, {advice}")
    with TextFile(Path(path), encoding, errors) as file:
        _warn_if_multiline_records(file)
    return LineSource(Path(path), per_item, rescan, encoding, errors)


def _warn_if_multiline_records(file: TextFile) -> None:
    """Warn if a CSV or JSON file has multi-line records, which could be split across items."""
    name = file.file.name
    if not (extension := re.search(r"\.(csv|json)\b", Path(name).name.lower())):
        return
    lines = file.read().split(file.newline)
    text = "%s: line %d ends inside quotes, so lines() may split its record; use %s"
    if extension[1] == "csv" and (unbalanced := [n for n, line in enumerate(lines[:-1], 1) if line.count(b'"') % 2]):
        log.warning(text, name, unbalanced[0], 'feed(…, lambda: csv.reader(open(…, newline="")))')
    is_complete = len(lines) > 2 and lines[0].rstrip().endswith(b"]")  # JSON Lines with one array per line
    if extension[1] == "json" and lines[0].lstrip().startswith(b"[") and not is_complete:
        text = "%s is a single JSON array, which lines() would split; use %s"
        log.warning(text, name, "feed(…, lambda: json.load(open(…)))")


@dataclass(frozen=True, slots=True)
class LineSource(Source):
    """The source behind `lines`. A position is a byte offset plus the checksum of the preceding line."""

    path: Path
    per_item: int
    rescan: bool
    encoding: str
    errors: str | None

    def begin(self, position: Any) -> SourceItems:
        """See `Source.begin`."""
        for found in self.joined(position):
            yield found and (from_buffered(found[0]) if isinstance(found[0], JoinedLines) else found[0], found[1])

    def joined(self, position: Any) -> SourceItems:
        """See `Source.joined`.

        Raises:
            CannotTravel: a line is too long.
            FileChanged: the file was replaced or truncated.
        """
        offset = position or 0
        last_checksum = getattr(position, "checksum", None)
        while True:
            start = offset
            with TextFile(self.path, self.encoding, self.errors) as file:
                try:
                    for found in self._items(file, offset, last_checksum):
                        if found:
                            offset, last_checksum = found[1], found[1].checksum
                        yield found
                except FileChanged:
                    if not self.rescan:
                        raise
            if not self.rescan:
                return
            if start == offset:
                time.sleep(POLL_SECONDS)
                yield None
            offset = 0

    def _items(self, file: TextFile, offset: int, last_checksum: int | None) -> SourceItems:
        """Yield the items from an offset to the end of the file.

        Only the final item may run short of lines, even if the file is still growing. Otherwise a later feeder, which
        sees a longer file, would number the items differently.
        """
        file.seek_line(offset, last_checksum)
        offset = file.offset
        newline = file.newline
        last_line = PartialLine(file.file)
        item_pattern = re.compile(b"(?:[^%b]*+%b){%d}" % (newline, newline, self.per_item))
        rest = b""  # read but not yet yielded
        while True:
            block = file.read()
            if not block:
                if not _is_finished(file, rest, last_line):
                    yield None
                    continue
                block = file.read()  # a writer may have appended the rest and closed the file since the read above
                if not block:
                    break
            rest = rest + block
            start = 0
            while found := item_pattern.match(rest, start):
                item, size = self._item(file, rest[start : found.end() - 1], offset)
                start = start + size
                offset = offset + size
                yield item, CheckedPosition(offset, file.checksum(rest[max(0, start - CHECKSUM_BYTES) : start]))
            rest = rest[start:]
            if len(rest) - (start := rest.rfind(newline) + 1) > MAX_ITEM_BYTES:
                raise self._too_long(offset + start)
        while rest:
            item, size = self._item(file, rest.removesuffix(newline), offset)
            rest, offset, last_checksum = rest[size:], offset + size, file.checksum(rest[:size])
            yield item, CheckedPosition(min(offset, file.offset), last_checksum)  # the last line may be unterminated

    def _item(self, file: TextFile, raw: bytes, offset: int) -> tuple[JoinedLines | list[str], int]:
        """Return the leading lines that fit into one item, halving as needed, and their size in bytes."""
        while True:
            if 6 * len(raw) + 5 <= MAX_ITEM_BYTES:  # JSON needs at most six characters per byte
                return _decode_lines(file, raw, first=offset == 0), len(raw) + 1
            if len(raw) <= MAX_ITEM_BYTES and _fits_item(decoded := _decode_lines(file, raw, first=offset == 0)):
                return decoded, len(raw) + 1
            lines = raw.split(file.newline)
            if len(lines) == 1:
                raise self._too_long(offset)
            raw = file.newline.join(lines[: len(lines) // 2])

    def _too_long(self, offset: int) -> CannotTravel:
        """Return the error for the oversized line that starts at this offset."""
        with TextFile(self.path, self.encoding, self.errors) as file:
            number = 1
            while file.offset < offset and (block := file.read()):
                number += block.count(file.newline, 0, len(block) - max(0, file.offset - offset))
        return CannotTravel(f"Cannot feed line {number} of {self.path}: an item is limited to {MAX_ITEM_BYTES:,} bytes")


def _is_finished(file: TextFile, rest: bytes, last_line: PartialLine) -> bool:
    """Return whether a file that was read to its end is finished, or else its last line is still being written.

    This may block for a few seconds if `rest`, the bytes that are not yet fed, ends in the middle of a line.
    """
    if not rest or rest.endswith(file.newline):
        return True
    if file.compressed:  # its end is unambiguous
        return True
    return last_line.is_complete()


def _decode_lines(file: TextFile, raw: bytes, *, first: bool) -> JoinedLines | list[str]:
    """Decode lines, dropping line endings and the leading NUL bytes that a system crash can leave."""
    text = file.decoded(raw)
    if first:
        text = text.lstrip("\0").removeprefix("\ufeff")
    if file.newline == b"\n" and "\0" not in text and text.count("\n") == raw.count(b"\n"):
        if "\r" in text:  # doubled if CSV was written on Windows without newline=""
            text = text.replace("\r\r\n", "\n").replace("\r\n", "\n").rstrip("\r")
        return JoinedLines(text)
    # Decode line by line: an invalid byte may have swallowed a newline.
    lines = [file.decoded(line) for line in raw.split(file.newline)]
    lines = [line.rstrip("\r").lstrip("\0") for line in lines]
    return [lines[0].removeprefix("\ufeff"), *lines[1:]] if first else lines


def _fits_item(decoded: JoinedLines | list[str]) -> bool:
    try:
        pack(decoded.split("\n") if isinstance(decoded, JoinedLines) else decoded)
    except CannotTravel:
        return False
    return True
