"""Publish a message to RabbitMQ and pop it from its queue.

    python examples/rabbitmq/hello.py

The examples in this directory need `pip install kombu` and a RabbitMQ at `$BROKER` (default: localhost).
"""

import os

from kombu import Connection, Queue


def main() -> None:
    with Connection(os.environ.get("BROKER", "amqp://")) as connection:
        queue = Queue("hello", exclusive=True)(connection)  # deleted when this connection closes
        queue.declare()
        connection.Producer().publish("Hello, World!", routing_key="hello")

        message = queue.get(no_ack=True)
        print(f"popped: {message.payload}")
        print(f"popped: {queue.get(no_ack=True)}")  # nothing is left


if __name__ == "__main__":
    main()
