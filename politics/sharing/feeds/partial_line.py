"""Whether a file has certainly ended, although its last line has no end: no line is dealt by halves."""

from __future__ import annotations

import glob
import logging
import os
import time
from contextlib import suppress
from pathlib import Path
from typing import IO

from election.clock import uptime
from politics.sharing.feeds.sources import POLL

QUIET = 5.0
"""Seconds without a change, after which a file may have ended that no process has open for writing."""
OLD = 60.0
"""Seconds since the last change, after which such a file had ended before we came."""
PATIENCE = 60.0
"""Seconds without a change for which we wait if this very process has the file open. Maybe it waits for us."""

log = logging.getLogger("politics")


class LastLine:
    """Tells whether the last line of a file is whole, although it has no end."""

    def __init__(self, file: IO[bytes]) -> None:
        self._file, self._size, self._since, self._warned = file, -1, 0.0, False

    def is_whole(self) -> bool:
        """Return whether nobody will go on with the line. This waits for a few seconds, or until the file has grown."""
        status, begun = os.fstat(self._file.fileno()), uptime()
        if status.st_size != self._size:
            self._size, self._since = status.st_size, begun
        if self._since < begun or time.time() - status.st_mtime < OLD:
            while uptime() < begun + QUIET:
                time.sleep(POLL)
                if os.fstat(self._file.fileno()).st_size != self._size:
                    return False
        writers = _writers(self._file)
        if writers and not self._warned:
            text = "%s: waiting for the end of its last line, since process %d has the file open for writing"
            log.warning(text, self._file.name, max(writers))
            self._warned = True
        return not writers or (os.getpid() in writers and uptime() - self._since >= PATIENCE)


def _writers(file: IO[bytes]) -> set[int]:
    """Return the processes that have a file open for writing, as far as Linux lets us see them."""
    found = set()
    with suppress(OSError):
        path = os.readlink(f"/proc/self/fd/{file.fileno()}")
        for link in glob.iglob("/proc/[0-9]*/fd/*"):
            with suppress(OSError):
                if os.readlink(link) == path:
                    flags = Path(link.replace("/fd/", "/fdinfo/")).read_text().split()[3]
                    if int(flags, 8) & os.O_ACCMODE:
                        found.add(int(link.split("/")[2]))
    return found
