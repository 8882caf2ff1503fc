"""Like `logger.py`, but the server subscribes, so RabbitMQ pushes each line as it arrives.

python examples/rabbitmq/subscribing.py
"""

import os
import threading
from typing import Any

from kombu import Connection, Queue

BROKER = os.environ.get("BROKER", "amqp://")
LINES = Queue("log lines to come")


def server() -> None:
    """Print lines until "the end" arrives."""
    seen = list[str]()

    def log(text: str, message: Any) -> None:
        print(f"logged: {text}")
        message.ack()  # without an ack, RabbitMQ redelivers the line if this process dies
        seen.append(text)

    with Connection(BROKER) as connection:
        with connection.Consumer(LINES, callbacks=[log]):
            while "the end" not in seen:
                connection.drain_events()
        LINES(connection).delete()


def main() -> None:
    other = threading.Thread(target=server)
    other.start()
    with Connection(BROKER) as connection:
        for text in ("user logged in", "user logged out", "the end"):
            connection.Producer().publish(text, routing_key=LINES.name, declare=[LINES])
    other.join()


if __name__ == "__main__":
    main()
