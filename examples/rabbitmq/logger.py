"""A central logger: clients publish lines, and the server polls for them.

    python examples/rabbitmq/logger.py server        in one terminal
    python examples/rabbitmq/logger.py client        in others; without an argument it runs both

`subscribing.py` does the same without polling.
"""

import os
import sys
import threading
import time

from kombu import Connection, Queue

BROKER = os.environ.get("BROKER", "amqp://")
LINES = Queue("log lines")


def server() -> None:
    """Print lines until "the end" arrives."""
    with Connection(BROKER) as connection:
        lines = LINES(connection)
        lines.declare()
        text = ""
        while text != "the end":
            if message := lines.get(no_ack=True):
                text = message.payload
                print(f"logged: {text}")
            else:
                time.sleep(0.05)
        lines.delete()


def client() -> None:
    with Connection(BROKER) as connection:
        for text in ("user logged in", "user logged out", "the end"):
            connection.Producer().publish(text, routing_key=LINES.name, declare=[LINES])


def main() -> None:
    match sys.argv[1:]:
        case ["server"]:
            server()
        case ["client"]:
            client()
        case _:
            other = threading.Thread(target=server)
            other.start()
            client()
            other.join()


if __name__ == "__main__":
    main()
