"""Keep a RabbitMQ connection alive while a handler runs, and close it safely."""

import contextlib
import threading
from collections.abc import Iterator
from typing import Any

from election import LeaseTerm


def drain_pending(connection: Any) -> None:
    """Process frames that have already arrived. Raises the broker's error if it has closed the channel."""
    with contextlib.suppress(TimeoutError):
        while True:
            connection.drain_events(timeout=0)


@contextlib.contextmanager
def closing(connection: Any) -> Iterator[None]:
    """Close a connection after the block, without letting a failure to close mask the block's own error."""
    try:
        yield
    finally:
        try:
            connection.close()
        except (*connection.connection_errors, *connection.channel_errors):
            connection.collect()


@contextlib.contextmanager
def sending_heartbeats(connection: Any, term: LeaseTerm, seconds: float) -> Iterator[threading.Lock]:
    """Send heartbeats from a background thread while the handler runs, for as long as the term is valid.

    A hung process therefore loses the queue soon after it loses the lease. Yields a lock, already held, that guards
    the connection. Release it while the handler runs.
    """
    connection_lock = threading.Lock()
    finished = threading.Event()

    def beat() -> None:
        with contextlib.suppress(*connection.connection_errors):  # the consumer thread sees them too
            while not finished.wait(seconds) and term.valid:
                with connection_lock:
                    if not finished.is_set():
                        connection.send_heartbeat()

    with connection_lock:
        threading.Thread(target=beat, name="politics-heartbeat", daemon=True).start()
        try:
            yield connection_lock
        finally:
            finished.set()
