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
from politics.sharing.feeds.encoding import MAX_ITEM, Joined, opened, pack
from politics.sharing.feeds.partial_line import LastLine
from politics.sharing.feeds.position import SignedPosition
from politics.sharing.feeds.sources import POLL, Found, Source
from politics.sharing.feeds.textfile import CHECKED, AnotherFile, TextFile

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
        _warn_of_records(file)
    return Lines(Path(path), per_item, rescan, encoding, errors)


def _warn_of_records(file: TextFile) -> None:
    """Warn if a CSV or JSON file has multi-line records, which could be split across items."""
    name = file.file.name
    if not (kind := re.search(r"\.(csv|json)\b", Path(name).name.lower())):
        return
    lines = file.read().split(file.newline)
    text = "%s: line %d ends inside quotes, so lines() may split its record; use %s"
    if kind[1] == "csv" and (within := [n for n, line in enumerate(lines[:-1], 1) if line.count(b'"') % 2]):
        log.warning(text, name, within[0], 'feed(…, lambda: csv.reader(open(…, newline="")))')
    is_whole = len(lines) > 2 and lines[0].rstrip().endswith(b"]")  # JSON Lines with one array per line
    if kind[1] == "json" and lines[0].lstrip().startswith(b"[") and not is_whole:
        text = "%s is a single JSON array, which lines() would split; use %s"
        log.warning(text, name, "feed(…, lambda: json.load(open(…)))")


@dataclass(frozen=True, slots=True)
class Lines(Source):
    """The source behind `lines`. A position is a byte offset plus the checksum of the preceding line."""

    path: Path
    per_item: int
    rescan: bool
    encoding: str
    errors: str | None

    def begin(self, position: Any) -> Found:
        """See `Source.begin`."""
        for found in self.joined(position):
            yield found and (opened(found[0]) if isinstance(found[0], Joined) else found[0], found[1])

    def joined(self, position: Any) -> Found:
        """See `Source.joined`.

        Raises:
            CannotTravel: a line is too long.
            AnotherFile: the file was replaced or truncated.
        """
        at, ended = position or 0, getattr(position, "sign", None)
        while True:
            begun = at
            with TextFile(self.path, self.encoding, self.errors) as file:
                try:
                    for found in self._items(file, at, ended):
                        if found:
                            at, ended = found[1], found[1].sign
                        yield found
                except AnotherFile:
                    if not self.rescan:
                        raise
            if not self.rescan:
                return
            if begun == at:
                time.sleep(POLL)
                yield None
            at = 0

    def _items(self, file: TextFile, at: int, ended: int | None) -> Found:
        """Yield the items from an offset to the end of the file.

        Only the final item may run short of lines, even if the file is still growing. Otherwise a later feeder, which
        sees a longer file, would number the items differently.
        """
        file.go_to(at, ended)
        at, last, newline = file.place, LastLine(file.file), file.newline
        enough = re.compile(b"(?:[^%b]*+%b){%d}" % (newline, newline, self.per_item))
        rest = b""  # read but not yet yielded
        while (block := file.read()) or not (rest.endswith(newline) or not rest or file.packed or last.is_whole()):
            if not block:
                yield None
                continue
            rest, begun = rest + block, 0
            while found := enough.match(rest, begun):
                item, size = self._item(file, rest[begun : found.end() - 1], at)
                begun, at = begun + size, at + size
                yield item, SignedPosition(at, file.checksum(rest[max(0, begun - CHECKED) : begun]))
            rest = rest[begun:]
            if len(rest) - (begun := rest.rfind(newline) + 1) > MAX_ITEM:
                raise self._too_long(at + begun)
        while rest:
            item, size = self._item(file, rest.removesuffix(newline), at)
            rest, at, ended = rest[size:], at + size, file.checksum(rest[:size])
            yield item, SignedPosition(min(at, file.place), ended)  # the last line may be unterminated

    def _item(self, file: TextFile, raw: bytes, at: int) -> tuple[Joined | list[str], int]:
        """Return the leading lines that fit into one item, halving as needed, and their size in bytes."""
        while True:
            if 6 * len(raw) + 5 <= MAX_ITEM:  # JSON needs at most six characters per byte
                return _texts(file, raw, first=at == 0), len(raw) + 1
            if len(raw) <= MAX_ITEM and _fits(texts := _texts(file, raw, first=at == 0)):
                return texts, len(raw) + 1
            lines = raw.split(file.newline)
            if len(lines) == 1:
                raise self._too_long(at)
            raw = file.newline.join(lines[: len(lines) // 2])

    def _too_long(self, at: int) -> CannotTravel:
        """Return the error for the oversized line that starts at this offset."""
        with TextFile(self.path, self.encoding, self.errors) as file:
            number = 1
            while file.place < at and (block := file.read()):
                number += block.count(file.newline, 0, len(block) - max(0, file.place - at))
        return CannotTravel(f"Cannot feed line {number} of {self.path}: an item is limited to {MAX_ITEM:,} bytes")


def _texts(file: TextFile, raw: bytes, *, first: bool) -> Joined | list[str]:
    """Decode lines, dropping line endings and the leading NUL bytes that a system crash can leave."""
    text = file.decoded(raw)
    if first:
        text = text.lstrip("\0").removeprefix("\ufeff")
    if file.newline == b"\n" and "\0" not in text and text.count("\n") == raw.count(b"\n"):
        if "\r" in text:  # doubled if CSV was written on Windows without newline=""
            text = text.replace("\r\r\n", "\n").replace("\r\n", "\n").rstrip("\r")
        return Joined(text)
    # Decode line by line: an invalid byte may have swallowed a newline.
    lines = [file.decoded(line) for line in raw.split(file.newline)]
    lines = [line.rstrip("\r").lstrip("\0") for line in lines]
    return [lines[0].removeprefix("\ufeff"), *lines[1:]] if first else lines


def _fits(texts: Joined | list[str]) -> bool:
    try:
        pack(texts.split("\n") if isinstance(texts, Joined) else texts)
    except CannotTravel:
        return False
    return True
