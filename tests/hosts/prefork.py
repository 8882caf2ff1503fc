"""Workers that are forked from one process which has imported what they need: most of a start is imports."""

import ctypes
import os
import socket
import sys
from pathlib import Path

from tests.support import warm

IMPORTED = (
    "asyncio discovery.beacon election.stores.memcached.register politics.peers.directory politics.peers.membership"
)
"""What a worker imports while it runs, and this process has not."""
_NETWORK = 0x40000000  # CLONE_NEWNET


class Nursery:
    """From now on `warm.Popen` starts Python programs as forks of this process as it is. Make it before any thread."""

    def __init__(self) -> None:
        self._line, its = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        self._pid = os.fork()
        if not self._pid:
            self._line.close()
            warm.IMPORTED = IMPORTED
            warm.execute(warm.serve(its.detach()))
            sys.exit()
        its.close()
        warm.interpreter = lambda: self._line  # type: ignore[assignment]

    def end(self) -> None:
        """Let nothing be left of it."""
        with self._line:
            self._line.send(b"")
        os.waitpid(self._pid, 0)


def enter(host: str) -> None:
    """Be on that host from now on."""
    with Path("/run/netns", host).open() as file:
        if ctypes.CDLL(None, use_errno=True).setns(file.fileno(), _NETWORK):
            raise OSError(ctypes.get_errno(), f"cannot enter {host}")
