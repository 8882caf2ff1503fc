"""Open a RabbitMQ connection, keep it alive while a handler runs, and close it safely.

A `broker` is a `kombu.Connection` that only holds settings. Its `alt` lists the URLs, starting with the one in use.
"""

import contextlib
import re
import threading
from collections.abc import Iterator
from typing import Any, Self

from election import LeaseTerm
from election.runtime.driver_calls import DriverCall
from politics.integrations.rabbitmq.url import masked_if_ambiguous, tls_arguments, without_tls_options

URL_ERRORS = (ValueError, KeyError, TypeError, ImportError, AttributeError)
"""What kombu raises for a malformed URL. The messages may quote part of a password."""


def establish(broker: Any) -> Any:
    """Open a connection to the URL in use. Raises `ConnectionError` if its host name or a TLS option is invalid."""
    transport = broker.transport  # for amqps://, this turns `broker.ssl` on
    host = broker.hostname or "localhost"  # kombu's default
    tls = broker.ssl
    is_set_by_application = isinstance(tls, dict)  # in a transport class of its own
    if tls and not is_set_by_application:
        try:
            broker.ssl = tls_arguments(broker.alt[0], host)
        except ValueError as exc:
            raise ConnectionError(str(exc)) from None
    try:
        with DriverCall():
            return transport.establish_connection()
    except UnicodeError:  # it quotes the name, which may be part of a password
        raise ConnectionError("the URL's host name is invalid") from None
    finally:
        broker.hostname = host  # kombu replaces localhost with 127.0.0.1, which the certificate may not name
        broker.ssl = tls


def fail_over(broker: Any) -> None:
    """Switch to the next URL. Skip malformed ones, which the consumer's constructor has warned of."""
    if len(broker.alt) < 2:
        return
    for _ in range(len(broker.alt)):
        broker.alt = [*broker.alt[1:], broker.alt[0]]
        with contextlib.suppress(*URL_ERRORS):
            broker.switch(without_tls_options(broker.alt[0]))
            if is_amqp(broker):
                return


def is_amqp(broker: Any) -> bool:
    """Return whether kombu would connect with py-amqp. Raises one of `URL_ERRORS` for an unknown scheme."""
    return bool(broker.transport.driver_name == "py-amqp")


def shown_url(broker: Any) -> str:
    """Return the URL in use, without any part of its password."""
    return masked_if_ambiguous(broker.alt) or str(broker.as_uri())


def is_ambiguous(broker: Any) -> bool:
    """Return whether kombu may have read part of a password as the host, the port or the virtual host."""
    return bool(masked_if_ambiguous(broker.alt))


def mask_url_parts(broker: Any, text: str) -> str:
    """Remove from an error's text the parts of the URL that `shown_url` hides."""
    if not is_ambiguous(broker):
        return text
    for part in (broker.virtual_host, broker.hostname, broker.userid):
        name = (part or "").strip("/.")
        if name:
            text = re.sub(rf"(?<!\w){re.escape(name)}(?!\w)", "***", text)
    return text


def is_connected(channel: Any) -> bool:
    """Return whether a channel's connection is open, as far as py-amqp has noticed."""
    return bool(channel.connection and channel.connection.connected)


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


class Heartbeats:
    """Keeps a connection alive while the consumer thread is in a handler, for as long as the term is valid.

    A hung process therefore loses the queue soon after it loses the lease. A connection is not thread-safe, so the
    consumer thread owns it throughout the `with` block, except inside `in_background`.
    """

    def __init__(self, connection: Any, term: LeaseTerm, interval_seconds: float) -> None:
        self._connection = connection
        self._term = term
        self._interval_seconds = interval_seconds
        self._ownership = threading.Lock()
        self._finished = threading.Event()

    def __enter__(self) -> Self:
        self._ownership.acquire()
        threading.Thread(target=self._send_until_finished, name="politics-heartbeat", daemon=True).start()
        return self

    def __exit__(self, *_: object) -> None:
        self._finished.set()
        self._ownership.release()

    @contextlib.contextmanager
    def in_background(self) -> Iterator[None]:
        """Lend the connection to the heartbeat thread for the duration of the block."""
        self._ownership.release()
        try:
            yield
        finally:
            self._ownership.acquire()

    def _send_until_finished(self) -> None:
        with contextlib.suppress(*self._connection.connection_errors):  # the consumer thread sees them too
            while not self._finished.wait(self._interval_seconds) and self._term.valid:
                with self._ownership:
                    if not self._finished.is_set():
                        self._connection.send_heartbeat()
