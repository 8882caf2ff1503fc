"""A beat's connection to its broker, which is checked before each tick and replaced after an error."""

import contextlib
from collections.abc import Callable, Iterator
from typing import Any

REFUSED_LOGIN_CODES = (403, 530)
"""AMQP's reply codes for a refused login and a refused virtual host."""
BLOCKED_POLL_SECONDS = 1.0
"""How often `while_blocked` is called."""


class SendLater(Exception):
    """The tick is still unsent, and a retry may succeed."""


class Broker:
    """Gives a Celery scheduler a connection with socket timeouts and RabbitMQ's publisher confirms. Does no I/O.

    With Celery's defaults, a send could block forever while this beat keeps the lease, and a task that is sent just as
    RabbitMQ stops would be lost. The app's `broker_transport_options` take precedence.

    In a memory or disk alarm, RabbitMQ blocks the connection, and leaves the task unread until the alarm ends. A retry
    would add a copy, so the send waits on that connection instead of timing out.

    Args:
        scheduler: the scheduler that sends the tasks.
        timeout: the broker's response timeout in seconds.
        wrapped_error: the exception in which Celery wraps most errors of the broker's client.
        while_blocked: called during that wait. It ends the wait by raising `ConnectionAbortedError`.
    """

    def __init__(
        self, scheduler: Any, timeout: float, wrapped_error: type[Exception], while_blocked: Callable[[], None]
    ) -> None:
        app = scheduler.app
        driver = app.connection_for_write().transport.driver_name
        names = {"redis": ("socket_timeout",), "py-amqp": ("read_timeout", "write_timeout")}
        options: dict[str, object] = dict.fromkeys(names.get(driver, ()), timeout)
        if driver == "py-amqp":
            options["confirm_publish"] = True
        scheduler.connection = app.connection_for_write(transport_options=options | app.conf.broker_transport_options)
        self._scheduler = scheduler
        self._wrapped_error = wrapped_error
        self._while_blocked = while_blocked
        self._amqp: Any = None  # py-amqp's connection, if `connect` has returned one
        self._is_blocked = False
        self._was_blocked = False  # since `connect` was last called

    @property
    def errors(self) -> tuple[type[Exception], ...]:
        """The exceptions that the broker can cause."""
        connection = self._scheduler.connection
        return self._wrapped_error, *connection.connection_errors, *connection.channel_errors

    def connect(self) -> Any:
        """Return the scheduler's producer, once the broker has responded on its connection.

        Raises:
            SendLater: the broker is unreachable.
            amqp.AMQPError: RabbitMQ refuses the login. That ends plain beat too, so that a deployment with wrong
                credentials fails, and a restart can read new ones.
        """
        connection = self._scheduler.connection
        self._was_blocked = False
        with self._expecting_outage(fatal_codes=REFUSED_LOGIN_CODES):
            connection.ensure_connection(max_retries=1, interval_start=0)
        with self._expecting_outage():
            producer = self._scheduler.producer
            driver = connection.transport.driver_name
            ping_with_reconnect = connection.ensure(
                producer, lambda: _ping(driver, producer.channel), max_retries=1, interval_start=0
            )
            ping_with_reconnect()
            if driver == "py-amqp":
                self._amqp = producer.channel.connection
                self._amqp.on_blocked = self._wait_until_unblocked
                self._amqp.on_unblocked = self._end_wait
        return producer

    def was_blocked(self) -> bool:
        """Return whether RabbitMQ has blocked the send that has just failed, which is then no rejection of its task."""
        if self._amqp and not self._was_blocked:
            with contextlib.suppress(*self.errors):
                self._amqp.drain_events(timeout=0)  # a large task times out in its write, before the notice is read
        return self._was_blocked

    def _wait_until_unblocked(self, reason: str) -> None:
        """Handle RabbitMQ's notice. py-amqp calls this while it waits for a response, which this may then read."""
        self._is_blocked = True
        self._was_blocked = True
        self._call_applications("on_blocked", reason)
        while self._is_blocked:
            self._while_blocked()
            with contextlib.suppress(TimeoutError):
                self._amqp.drain_events(timeout=BLOCKED_POLL_SECONDS)

    def _end_wait(self) -> None:
        self._is_blocked = False
        self._call_applications("on_unblocked")

    def _call_applications(self, option: str, *args: str) -> None:
        if callback := self._scheduler.connection.transport_options.get(option):
            callback(*args)

    def check_reachable(self) -> None:
        """Raise `SendLater` unless the broker accepts a new connection."""
        with self._expecting_outage(), self._scheduler.connection.clone() as another:
            another.ensure_connection(max_retries=1, interval_start=0)

    def disconnect(self) -> None:
        """Drop the connection and the cached producer after an error.

        The producer would keep its closed channel forever, and the server may have become a read-only replica.
        """
        self._amqp = None
        self._scheduler.connection.collect()
        vars(self._scheduler).pop("producer", None)

    @contextlib.contextmanager
    def _expecting_outage(self, fatal_codes: tuple[int, ...] = ()) -> Iterator[None]:
        try:
            yield
        except self.errors as exc:
            self.disconnect()
            if getattr(exc, "reply_code", None) in fatal_codes:
                raise
            raise SendLater(str(exc)) from exc


def _ping(driver: str, channel: Any) -> None:
    """Check that the broker responds before sending a task.

    A write to a dead connection would count as sent. A stalled broker could also accept an unconfirmed task, and every
    retry of it, when it resumes.
    """
    if driver == "redis":
        channel.client.ping()
    elif driver == "py-amqp":
        channel.basic_qos(prefetch_size=0, prefetch_count=0, a_global=False)  # AMQP has no ping; this sets no limit
