"""The subscriptions on a RabbitMQ consumer's channel, and whether they have outlasted a handler.

A handler that uses the channel also reads from the connection, so it may receive an error that is meant for us.
"""

from collections import deque
from typing import Any

from politics.integrations.rabbitmq.connection import drain_pending, is_connected


class Subscriptions:
    """Opens a channel, and collects the messages of its queues in `inbox`. A queue's name is its consumer tag."""

    def __init__(self, connection: Any) -> None:
        self.channel = connection.channel()
        self.inbox = deque[Any]()
        self._queues = set[str]()
        self._was_reopened = False
        self.channel.on_open = self._on_reopened

    def add(self, queue: str, prefetch: int, *, exclusive: bool) -> None:
        """Subscribe to a queue."""
        self.channel.basic_qos(prefetch_size=0, prefetch_count=prefetch, a_global=False)
        self.channel.basic_consume(queue, consumer_tag=queue, exclusive=exclusive, callback=self._on_delivery)
        self._queues.add(queue)

    def has(self, queue: str) -> bool:
        """Return whether we have subscribed to a queue, and not canceled since."""
        return queue in self._queues

    def cancel(self, queue: str) -> None:
        """End the subscription to a queue, if there is one. Its delivered messages can still be acknowledged."""
        if queue in self._queues:
            self._queues.remove(queue)
            self.channel.basic_cancel(queue)

    def check_channel(self) -> None:
        """Raise a connection or channel error if the delivered messages can no longer be acknowledged."""
        if not is_connected(self.channel):
            raise ConnectionError("the connection was closed while a message was handled")
        if self._was_reopened:
            raise ConnectionError("RabbitMQ closed the channel while a message was handled")
        drain_pending(self.channel.connection)

    def check_not_canceled(self) -> None:
        """Raise `ConnectionError` if RabbitMQ or the handler has ended a subscription."""
        if not self._queues.issubset(self.channel.callbacks):
            raise ConnectionError("the subscription was canceled while a message was handled")

    def _on_delivery(self, raw: Any) -> None:
        self.inbox.append(self.channel.message_to_python(raw))

    def _on_reopened(self, _channel: Any) -> None:
        self._was_reopened = True  # py-amqp reopens a channel that RabbitMQ has closed, but does not subscribe again
