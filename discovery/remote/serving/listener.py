"""The server's accept loop, which also detects clients that disconnect while waiting for a response."""

import contextlib
import selectors
import socket
import threading
import time
from collections.abc import Callable, Iterator

from discovery.loggers import guarded_logger
from election.retries import LogThrottle
from election.runtime.host_names import check_host_name

__all__ = ["Listener", "own_side"]

log = guarded_logger(__name__)

WARNING_INTERVAL_SECONDS = 10.0
"""Time between warnings of the same kind, so that untrusted clients cannot flood the log."""


def own_side(sock: socket.socket) -> str:
    """Return the socket's local IP address, or "" if the connection is broken."""
    with contextlib.suppress(OSError):
        return _unmap_ipv4(sock.getsockname()[0])
    return ""


def _unmap_ipv4(address: str) -> str:
    return address.removeprefix("::ffff:")


class Listener:
    """Accepts connections on a dedicated thread, from `start` until `close`.

    Args:
        host: the address to bind. Empty means all interfaces, dual-stack where available.
        port: the port to bind, or 0 for any. The `host` and `port` attributes hold the bound address.
        accepted: called with each client's socket, address and port on the listener thread. Must not block.
        tick: called periodically on the listener thread.
        every: maximum seconds between ticks.

    Raises:
        OSError: the port cannot be opened.
    """

    def __init__(
        self,
        host: str,
        port: int,
        *,
        accepted: Callable[[socket.socket, str, int], object],
        tick: Callable[[], object],
        every: float,
    ) -> None:
        check_host_name(host)
        dual_stack = not host and socket.has_dualstack_ipv6()
        family = socket.AF_INET6 if dual_stack or ":" in host else socket.AF_INET
        self._listener = socket.create_server((host, port), family=family, backlog=512, dualstack_ipv6=dual_stack)
        self._listener.setblocking(False)
        self.host: str = own_side(self._listener)
        self.port: int = self._listener.getsockname()[1]
        self._accepted = accepted
        self._tick = tick
        self._interval = every
        self._warn = LogThrottle(log, every=WARNING_INTERVAL_SECONDS).warn
        self._closed = False
        self._lock = threading.Lock()  # guards the selector's registrations
        self._wake_writer, self._wake_reader = socket.socketpair()
        self._own_sockets = [self._listener, self._wake_writer, self._wake_reader]
        self._selector = selectors.DefaultSelector()
        # Each socket is registered with the callback that `_run` calls when it is readable.
        self._selector.register(self._listener, selectors.EVENT_READ, self._accept)
        self._selector.register(self._wake_reader, selectors.EVENT_READ, lambda: self._wake_reader.recv(4096))
        self._thread = threading.Thread(target=self._run, name=f"server {self.port}", daemon=True)

    def start(self) -> None:
        """Start accepting connections. If no thread can start, free the port and raise `RuntimeError`."""
        try:
            self._thread.start()
        except RuntimeError:
            self._close_sockets()
            raise

    def close(self) -> None:
        """Stop listening, and fire the callback of every active `watching` block."""
        self._closed = True
        self._wake_writer.close()  # the reader gets an EOF, which wakes the thread so that it sees `_closed`
        self._thread.join()

    def close_in_child(self) -> None:
        """Close the sockets inherited by a forked child. The parent keeps the port."""
        self._closed = True
        for sock in self._own_sockets:
            sock.close()

    @contextlib.contextmanager
    def watching(self, sock: socket.socket, gone: Callable[[], object]) -> Iterator[None]:
        """Call `gone` if `sock` becomes readable inside the block.

        A client sends nothing while it waits for a response, so a readable socket means it has disconnected, and
        neither side needs to poll. `gone` runs at most once, on the listener thread, and must not block.
        """
        selector = self._selector

        def unregister() -> None:
            # The socket may already be unregistered, or the listener closed.
            with self._lock, contextlib.suppress(KeyError, ValueError, RuntimeError):
                selector.unregister(sock)

        def on_readable() -> None:
            unregister()
            gone()

        with self._lock:
            selector.register(sock, selectors.EVENT_READ, on_readable)
        if isinstance(selector, selectors.SelectSelector):  # Windows: a select() in progress ignores new sockets
            with contextlib.suppress(OSError):
                self._wake_writer.send(b"!")
        try:
            if self._closed:  # the thread may have made its last round before we registered
                gone()
            yield
        finally:
            unregister()

    def _run(self) -> None:
        while not self._closed:
            ready = []
            with contextlib.suppress(OSError):  # Windows: one of the sockets was closed during the wait
                ready = self._selector.select(self._interval)
            for key, _ in ready:
                self._run_callback(key.data)
            self._tick()

        # Closed: call the `gone` of each `watching` block that is still active.
        with self._lock:
            watched = list(self._selector.get_map().values())
        for key in watched:
            if key.fileobj not in self._own_sockets:
                self._run_callback(key.data)
        self._close_sockets()

    def _close_sockets(self) -> None:
        for sock in self._own_sockets:
            sock.close()
        self._selector.close()

    def _run_callback(self, action: Callable[[], object]) -> None:
        try:
            action()
        except Exception:  # the other clients must still be served
            log.exception("error while handling a client")

    def _accept(self) -> None:
        try:
            sock, peer = self._listener.accept()
        except OSError as exc:
            self._warn("accept", "cannot accept a connection: %s", exc)
            time.sleep(0.05)  # out of file descriptors, the client stays in the backlog; avoid spinning
            return
        sock.setblocking(True)
        self._accepted(sock, _unmap_ipv4(peer[0]), peer[1])
