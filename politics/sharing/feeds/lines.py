"""`lines`: the lines of a file as a source of a feed."""

from __future__ import annotations

import logging
import os
import re
import time
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from discovery.errors import CannotTravel
from politics.sharing.feeds.encoding import MAX_ITEM, Joined, opened, pack
from politics.sharing.feeds.partial_line import LastLine
from politics.sharing.feeds.position import SignedPosition
from politics.sharing.feeds.sources import POLL, Found, Source, check_number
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
    r"""Return a source whose items are lists of lines of a file, without their line ends.

    A feeder that takes over goes on in the middle of the file. A last line without an end waits until it is complete,
    or until nobody writes the file any more.

    Text with a byte-order mark, such as the UTF-16 of Windows, needs no `encoding`. What gzip, bzip2, xz or zstd
    have compressed is unpacked.

    Args:
        path: the file. Every process that feeds must find the same file there.
        per_item: how many lines an item has; fewer where these are too long for one item, and at the end.
        rescan: begin again when the end is reached, for ever.
        encoding: of text without a byte-order mark.
        errors: what becomes of bytes that are not text, as for `open`. By default they appear as `\xff`, but a file
            that is certainly not in UTF-8 is refused.

    Raises:
        OSError: there is no such file, or these are several.
        ValueError: a value that cannot work, or a file that cannot be read as text; the message says what to write.
    """
    check_number("per_item", per_item)
    if Path(path).is_dir() or (not Path(path).exists() and set("*?[") & set(str(path))):
        advice = "feed their names, as feed(…, sorted(Path(…).glob(…)))"
        raise FileNotFoundError(f"{path} is not one file. To share the work on many files, {advice}")
    with TextFile(Path(path), encoding, errors) as file:
        _warn_of_records(file)
    return Lines(Path(path), per_item, rescan, encoding, errors)


def _warn_of_records(file: TextFile) -> None:
    """Warn of a file whose records have several lines: an item may begin or end within one."""
    name = file.file.name
    if not (kind := re.search(r"\.(csv|json)\b", Path(name).name.lower())):
        return
    lines = file.read().split(file.newline)
    text = "%s: line %d ends within quotes, and lines() may divide its record. Let csv read the file: %s"
    if kind[1] == "csv" and (within := [n for n, line in enumerate(lines[:-1], 1) if line.count(b'"') % 2]):
        log.warning(text, name, within[0], 'feed(…, lambda: csv.reader(open(…, newline="")))')
    is_whole = len(lines) > 2 and lines[0].rstrip().endswith(b"]")  # then each line is an array
    if kind[1] == "json" and lines[0].lstrip().startswith(b"[") and not is_whole:
        text = "%s is one array of JSON, and lines() divides it. Let json read the file: %s"
        log.warning(text, name, "feed(…, lambda: json.load(open(…)))")


@dataclass(frozen=True, slots=True)
class Lines(Source):
    """See `lines`. A position is the number of bytes before it, with the checksum of the last line."""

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
            AnotherFile: this is not the file that was read before.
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
        """Yield the items from a place up to the end of the file.

        Only the last one has fewer lines because there are no more, although the file may grow later. Otherwise another
        feeder, which finds the file longer, would number the items differently.
        """
        file.go_to(at, ended)
        at, last, newline = file.place, LastLine(file.file), file.newline
        enough = re.compile(b"(?:[^%b]*+%b){%d}" % (newline, newline, self.per_item))
        rest = b""  # read, and not yielded yet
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
            yield item, SignedPosition(min(at, file.place), ended)  # the last line may have no end

    def _item(self, file: TextFile, raw: bytes, at: int) -> tuple[Joined | list[str], int]:
        """Return the lines that one item can have, and their size: all, or half of them, and so on."""
        while True:
            if 6 * len(raw) + 5 <= MAX_ITEM:  # JSON has no more characters for a byte
                return _texts(file, raw, first=at == 0), len(raw) + 1
            if len(raw) <= MAX_ITEM and _fits(texts := _texts(file, raw, first=at == 0)):
                return texts, len(raw) + 1
            lines = raw.split(file.newline)
            if len(lines) == 1:
                raise self._too_long(at)
            raw = file.newline.join(lines[: len(lines) // 2])

    def _too_long(self, at: int) -> CannotTravel:
        """Return the error for the line that begins at a place."""
        with TextFile(self.path, self.encoding, self.errors) as file:
            number = 1
            while file.place < at and (block := file.read()):
                number += block.count(file.newline, 0, len(block) - max(0, file.place - at))
        return CannotTravel(f"line {number} of {self.path} has more than {MAX_ITEM:,} bytes, as an item may have")


def _texts(file: TextFile, raw: bytes, *, first: bool) -> Joined | list[str]:
    """Return lines as text, without their ends, and without the zeros that a crash of the system leaves before them."""
    text = file.decoded(raw)
    if first:
        text = text.lstrip("\0").removeprefix("\ufeff")
    if file.newline == b"\n" and "\0" not in text and text.count("\n") == raw.count(b"\n"):
        if "\r" in text:  # twice where a program on Windows has written CSV without newline=""
            text = text.replace("\r\r\n", "\n").replace("\r\n", "\n").rstrip("\r")
        return Joined(text)
    # Maybe a byte that is no text has taken an end with it.
    lines = [file.decoded(line) for line in raw.split(file.newline)]
    lines = [line.rstrip("\r").lstrip("\0") for line in lines]
    return [lines[0].removeprefix("\ufeff"), *lines[1:]] if first else lines


def _fits(texts: Joined | list[str]) -> bool:
    try:
        pack(texts.split("\n") if isinstance(texts, Joined) else texts)
    except CannotTravel:
        return False
    return True
