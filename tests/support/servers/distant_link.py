"""A link with latency. Unlike a `Proxy`, it delays any amount of data at once, as a real network does."""

import contextlib
import queue
import socket
import threading
import time
from collections.abc import Callable, Iterator

CHUNK_BYTES = 1 << 20

type _Chunks = queue.SimpleQueue[tuple[float, bytes]]


@contextlib.contextmanager
def distant_link(target: int, round_trip: float) -> Iterator[int]:
    """Yield a port that leads to the local port `target`, with a `round_trip` in seconds."""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        _spawn(_accept, listener, target, round_trip)
        try:
            yield listener.getsockname()[1]
        finally:
            with contextlib.suppress(OSError):
                listener.shutdown(socket.SHUT_RDWR)


def _spawn(work: Callable[..., None], *args: object) -> None:
    threading.Thread(target=work, args=args, daemon=True).start()


def _accept(listener: socket.socket, target: int, round_trip: float) -> None:
    with contextlib.suppress(OSError):
        while True:
            _spawn(_relay, listener.accept()[0], target, round_trip)


def _relay(client: socket.socket, target: int, round_trip: float) -> None:
    with client, contextlib.suppress(OSError), socket.create_connection(("127.0.0.1", target)) as server:
        for end in (client, server):
            end.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        requests: _Chunks = queue.SimpleQueue()
        _spawn(_receive, client, requests, round_trip)
        _spawn(_deliver, server, requests)
        while data := server.recv(CHUNK_BYTES):
            client.sendall(data)


def _receive(source: socket.socket, chunks: _Chunks, delay: float) -> None:
    with contextlib.suppress(OSError):
        while data := source.recv(CHUNK_BYTES):
            chunks.put((time.monotonic() + delay, data))
    chunks.put((0.0, b""))


def _deliver(sink: socket.socket, chunks: _Chunks) -> None:
    with contextlib.suppress(OSError):
        for due, data in iter(chunks.get, (0.0, b"")):
            time.sleep(max(0.0, due - time.monotonic()))
            sink.sendall(data)
        sink.shutdown(socket.SHUT_WR)
