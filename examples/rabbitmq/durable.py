"""To survive a RabbitMQ restart, a message must be persistent and its queue must be durable.

    python examples/rabbitmq/durable.py publish
    sudo systemctl restart rabbitmq-server
    python examples/rabbitmq/durable.py pop

Both are kombu's defaults. With `confirm_publish`, `publish` returns once RabbitMQ has written the message to disk.
Without it, a recently sent message can be lost.
"""

import os
import sys

from kombu import Connection, Queue

DURABLE, TRANSIENT = Queue("kept"), Queue("not kept", durable=False)


def publish() -> None:
    options = {"confirm_publish": True}
    with Connection(os.environ.get("BROKER", "amqp://"), transport_options=options) as connection:
        for queue in (DURABLE, TRANSIENT):
            for mode in ("persistent", "transient"):
                text = f"a {mode} message in the queue {queue.name!r}"
                connection.Producer().publish(text, routing_key=queue.name, declare=[queue], delivery_mode=mode)
                print(f"published: {text}")


def pop() -> None:
    with Connection(os.environ.get("BROKER", "amqp://")) as connection:
        for queue in (DURABLE, TRANSIENT):
            bound = queue(connection)
            bound.declare()
            while message := bound.get(no_ack=True):
                print(f"still there: {message.payload}")
            bound.delete()


if __name__ == "__main__":
    {"publish": publish, "pop": pop}[sys.argv[1]]()
