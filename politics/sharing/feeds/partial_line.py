"""Decides whether an unterminated last line is complete, so that half a line is never fed."""

import glob
import os
import time
from contextlib import suppress
from pathlib import Path
from typing import IO

from election.clock import uptime
from politics.runtime.loggers import guarded_logger
from politics.sharing.feeds.sources import POLL_SECONDS

QUIET_SECONDS = 5.0
"""A file with no open writer counts as finished after it has been unchanged for this long."""
OLD_FILE_SECONDS = 60.0
"""A file last modified this long ago needs no quiet period."""
OWN_WRITER_WAIT_SECONDS = 60.0
"""The longest wait if this process itself has the file open for writing: the writer may be waiting for the feed."""

log = guarded_logger("politics")


class PartialLine:
    """Watches a file whose last line is unterminated."""

    def __init__(self, file: IO[bytes]) -> None:
        self._file = file
        self._size = -1  # the file's size at the last check, or -1 before the first
        self._since = 0.0  # when the file was first seen with that size
        self._warned = False

    def is_complete(self) -> bool:
        """Return whether the file's writers have finished. Blocks for a few seconds, or until the file grows.

        A writer may have appended more before it finished, so read to the end again afterwards.
        """
        status = os.fstat(self._file.fileno())
        started_at = uptime()
        if status.st_size != self._size:
            self._size = status.st_size
            self._since = started_at
        # An old file needs no quiet period, but a repeated check waits anyway, so that the caller does not spin.
        is_repeated_check = self._since < started_at  # an earlier call has seen the same size
        if is_repeated_check or time.time() - status.st_mtime < OLD_FILE_SECONDS:
            while uptime() < started_at + QUIET_SECONDS:
                time.sleep(POLL_SECONDS)
                if os.fstat(self._file.fileno()).st_size != self._size:
                    return False
        writers = _writers(self._file)
        if not writers:
            return True
        if not self._warned:
            message = "%s: waiting for the rest of the last line; process %d has the file open for writing"
            log.warning(message, self._file.name, max(writers))
            self._warned = True
        if os.getpid() not in writers:
            return False
        return uptime() - self._since >= OWN_WRITER_WAIT_SECONDS


def _writers(file: IO[bytes]) -> set[int]:
    """Return the PIDs that have the file open for writing, as far as /proc shows them."""
    found = set()
    with suppress(OSError):
        path = os.readlink(f"/proc/self/fd/{file.fileno()}")
        for link in glob.iglob("/proc/[0-9]*/fd/*"):
            with suppress(OSError):
                if os.readlink(link) == path and _is_open_for_writing(link):
                    pid = link.split("/")[2]
                    found.add(int(pid))
    return found


def _is_open_for_writing(fd_link: str) -> bool:
    info = Path(fd_link.replace("/fd/", "/fdinfo/")).read_text()
    octal_flags = info.split()[3]  # the file starts with "pos: 0 flags: 0100001"
    access_mode = int(octal_flags, 8) & os.O_ACCMODE
    return access_mode != os.O_RDONLY
