"""Fork workers from a process that has already done their imports, which dominate start-up time."""

import ctypes
import os
import socket
import sys
from pathlib import Path

from tests.support import warm

IMPORTED = (
    "asyncio discovery.beacon election.stores.memcached.register politics.peers.directory politics.peers.membership"
)
"""Modules that a worker imports lazily."""
_CLONE_NEWNET = 0x40000000


class ForkServer:
    """Makes `warm.Popen` fork Python scripts from a snapshot of this process. Create it before starting any thread."""

    def __init__(self) -> None:
        self._socket, server_end = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        self._pid = os.fork()
        if not self._pid:
            self._socket.close()
            warm.IMPORTED = IMPORTED
            warm.execute(warm.serve(server_end.detach()))
            sys.exit()
        server_end.close()
        warm.interpreter = lambda: self._socket  # type: ignore[assignment]

    def end(self) -> None:
        """Stop the fork server and wait for it."""
        with self._socket:
            self._socket.send(b"")
        os.waitpid(self._pid, 0)


def enter_namespace(host: str) -> None:
    """Move this process into a host's network namespace."""
    with Path("/run/netns", host).open() as file:
        if ctypes.CDLL(None, use_errno=True).setns(file.fileno(), _CLONE_NEWNET):
            raise OSError(ctypes.get_errno(), f"cannot enter {host}")
