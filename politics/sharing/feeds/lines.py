"""`lines`: a feed source that reads a text file."""

from __future__ import annotations

import os
import re
import time
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from discovery.errors import CannotTravel
from election.validation import check_number
from politics.runtime.loggers import guarded_logger
from politics.sharing.feeds.encoding import MAX_ITEM_BYTES, JoinedLines, from_buffered, pack
from politics.sharing.feeds.partial_line import PartialLine
from politics.sharing.feeds.position import CheckedPosition
from politics.sharing.feeds.sources import POLL_SECONDS, Source, SourceItems
from politics.sharing.feeds.textfile import CHECKSUM_BYTES, FileChanged, TextFile

log = guarded_logger("politics")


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
    has_wildcards = any(char in str(path) for char in "*?[")
    if Path(path).is_dir() or (not Path(path).exists() and has_wildcards):
        advice = "feed their names: feed(…, sorted(Path(…).glob(…)))"
        raise FileNotFoundError(f"{path} is not a single file. To distribute many files, {advice}")
    with TextFile(Path(path), encoding, errors) as file:
        _warn_if_multiline_records(file)
    return LineSource(Path(path), per_item, rescan, encoding, errors)


def _warn_if_multiline_records(file: TextFile) -> None:
    """Warn if a CSV or JSON file has multi-line records, which could be split across items."""
    name = file.file.name
    extension = re.search(r"\.(csv|json)\b", Path(name).name.lower())
    if not extension:
        return
    lines = file.read().split(file.newline)
    if extension[1] == "csv":
        unbalanced = [number for number, line in enumerate(lines[:-1], 1) if line.count(b'"') % 2]
        if unbalanced:
            text = "%s: line %d ends inside quotes, so lines() may split its record; use %s"
            log.warning(text, name, unbalanced[0], 'feed(…, lambda: csv.reader(open(…, newline="")))')
    elif lines[0].lstrip().startswith(b"["):
        has_one_array_per_line = len(lines) > 2 and lines[0].rstrip().endswith(b"]")
        if not has_one_array_per_line:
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
            if found is None:
                yield None
                continue
            item, after = found
            if isinstance(item, JoinedLines):
                item = from_buffered(item)
            yield item, after

    def joined(self, position: Any) -> SourceItems:
        """See `Source.joined`.

        Raises:
            CannotTravel: a line is too long.
            FileChanged: the file was replaced or truncated.
        """
        offset = position or 0
        last_checksum = getattr(position, "checksum", None)
        while True:  # one pass over the file, which only `rescan` repeats
            pass_start = offset
            with TextFile(self.path, self.encoding, self.errors) as file:
                try:
                    for found in self._items(file, offset, last_checksum):
                        if found:
                            _, after = found
                            offset = after  # a `CheckedPosition` is an int
                            last_checksum = after.checksum
                        yield found
                except FileChanged:
                    if not self.rescan:
                        raise
            if not self.rescan:
                return
            if offset == pass_start:  # the pass found nothing
                time.sleep(POLL_SECONDS)
                yield None
            offset = 0  # no checksum is verified at this offset

    def _items(self, file: TextFile, offset: int, last_checksum: int | None) -> SourceItems:
        """Yield the items from an offset to the end of the file.

        Only the final item may run short of lines, even if the file is still growing. Otherwise a later feeder, which
        sees a longer file, would number the items differently.
        """
        file.seek_line(offset, last_checksum)
        offset = file.offset
        newline = file.newline
        last_line = PartialLine(file.file)
        line_pattern = b"[^%b]*+%b" % (newline, newline)
        item_pattern = re.compile(b"(?:%b){%d}" % (line_pattern, self.per_item))  # `per_item` complete lines
        rest = b""  # read but not yet yielded
        while True:
            # 1. Read a block, or leave the loop at the end of a finished file.
            block = file.read()
            if not block:
                if not _is_finished(file, rest, last_line):
                    yield None
                    continue
                block = file.read()  # a writer may have appended the rest and closed the file since the read above
                if not block:
                    break
            rest = rest + block

            # 2. Yield the full items. `start` is an index into `rest`, and `offset` is the same place in the file.
            start = 0
            while found := item_pattern.match(rest, start):
                item, size = self._item(file, rest[start : found.end() - 1], offset)
                start += size
                offset += size
                preceding = rest[max(0, start - CHECKSUM_BYTES) : start]
                yield item, CheckedPosition(offset, file.checksum(preceding))
            rest = rest[start:]

            # 3. Reject an oversized line before more of it is buffered.
            last_line_start = rest.rfind(newline) + 1
            if len(rest) - last_line_start > MAX_ITEM_BYTES:
                raise self._too_long(offset + last_line_start)

        # 4. Yield the lines that are left at the end of the file.
        while rest:
            item, size = self._item(file, rest.removesuffix(newline), offset)
            checksum = file.checksum(rest[:size])
            rest = rest[size:]
            offset += size
            yield item, CheckedPosition(min(offset, file.offset), checksum)  # the last line may be unterminated

    def _item(self, file: TextFile, raw: bytes, offset: int) -> tuple[JoinedLines | list[str], int]:
        """Return the leading lines that fit into one item, halving as needed, and their size in bytes.

        The size includes the last newline, which `raw` lacks.
        """
        while True:
            largest_json_size = 6 * len(raw) + 5  # six characters per escaped byte, plus the enclosing list
            if largest_json_size <= MAX_ITEM_BYTES:
                return _decode_lines(file, raw, first=offset == 0), len(raw) + 1
            if len(raw) <= MAX_ITEM_BYTES:
                decoded = _decode_lines(file, raw, first=offset == 0)
                if _fits_item(decoded):
                    return decoded, len(raw) + 1
            lines = raw.split(file.newline)
            if len(lines) == 1:
                raise self._too_long(offset)
            raw = file.newline.join(lines[: len(lines) // 2])

    def _too_long(self, offset: int) -> CannotTravel:
        """Return the error for the oversized line that starts at this offset."""
        with TextFile(self.path, self.encoding, self.errors) as file:
            number = 1
            while file.offset < offset:
                block = file.read()
                if not block:
                    break
                overshoot = max(0, file.offset - offset)
                number += block.count(file.newline, 0, len(block) - overshoot)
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
    # Keep the text in one piece if its lines end in "\n", it has no NULs to strip, and decoding kept every newline.
    if file.newline == b"\n" and "\0" not in text and text.count("\n") == raw.count(b"\n"):
        if "\r" in text:  # doubled if CSV was written on Windows without newline=""
            text = text.replace("\r\r\n", "\n").replace("\r\n", "\n").rstrip("\r")
        return JoinedLines(text)
    # Otherwise decode line by line, so that an invalid byte cannot swallow a newline.
    lines = [file.decoded(line) for line in raw.split(file.newline)]
    lines = [line.rstrip("\r").lstrip("\0") for line in lines]
    if first:
        lines[0] = lines[0].removeprefix("\ufeff")
    return lines


def _fits_item(decoded: JoinedLines | list[str]) -> bool:
    lines = decoded.split("\n") if isinstance(decoded, JoinedLines) else decoded
    try:
        pack(lines)
    except CannotTravel:
        return False
    return True
