"""Finish handshakes that timed out, so that MySQL does not block this host.

While the server is stalled, its kernel still accepts connections. Each one that the client closes before logging in
counts as a connection error. After `max_connect_errors` (100) in a row, MySQL rejects every client on this host with
error 1129 until an administrator flushes the host cache. So a connection that gets no greeting in time stays open, and
a background thread logs in and out when the server resumes.
"""

import contextlib
import socket
import threading
import time
from typing import Any

from election.runtime.forks import ProcessLocal

FREE_HANDSHAKES = 4
"""Pending handshakes per server before new connections are delayed."""
DELAY_PER_HANDSHAKE_SECONDS = 1.0
"""Delay added by each further one. Connections never stop entirely: another server may take over the address."""
POLL_SECONDS = 0.02
NO_GREETING = "timed out waiting for the server's greeting"

_pending = ProcessLocal(dict[tuple[str, int], dict[socket.socket, float]])
"""The monotonic time at which each pending handshake timed out, by server."""


def wait_for_turn(endpoint: tuple[str, int], timeout: float) -> None:
    """Delay a new connection while many handshakes with this server are pending.

    Raises:
        TimeoutError: the delay exceeds `timeout` seconds.
    """
    deadline = time.monotonic() + timeout
    while True:
        timed_out_at = list(_pending_with(endpoint).values())  # a copy: other threads remove entries
        if not timed_out_at:
            return
        delay = (len(timed_out_at) - FREE_HANDSHAKES) * DELAY_PER_HANDSHAKE_SECONDS
        now = time.monotonic()
        if now >= max(timed_out_at) + delay:
            return
        if now >= deadline:
            raise TimeoutError(NO_GREETING)
        time.sleep(POLL_SECONDS)


def wait_for_greeting(connection: Any, sock: socket.socket, endpoint: tuple[str, int], timeout: float) -> None:
    """Wait until the server greets on `sock`, which `connection` is about to use. On failure, take ownership of both.

    Raises:
        TimeoutError: there is no greeting within `timeout` seconds.
    """
    try:
        sock.settimeout(timeout)
        sock.recv(1, socket.MSG_PEEK)  # a peek leaves the greeting for PyMySQL to read
    except TimeoutError:
        pending = _pending_with(endpoint)
        pending[sock] = time.monotonic()
        try:
            threading.Thread(target=_finish, args=(connection, sock, pending), name="handshake", daemon=True).start()
        except RuntimeError:  # the interpreter is exiting, or out of threads
            del pending[sock]
            sock.close()
        raise TimeoutError(NO_GREETING) from None
    except BaseException:
        sock.close()
        raise


def _finish(connection: Any, sock: socket.socket, pending: dict[socket.socket, float]) -> None:
    try:
        with sock, contextlib.suppress(Exception):  # the caller has already reported the timeout
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)  # ends the wait if the host is gone
            sock.settimeout(None)
            sock.recv(1, socket.MSG_PEEK)
            connection.connect(sock)
            connection.close()
    finally:
        del pending[sock]


def _pending_with(endpoint: tuple[str, int]) -> dict[socket.socket, float]:
    return _pending.get().setdefault(endpoint, {})
