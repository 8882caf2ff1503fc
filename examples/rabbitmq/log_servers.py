"""A fanout exchange delivers every line to three log servers, until one is unbound.

python examples/rabbitmq/log_servers.py
"""

import os

from kombu import Connection, Exchange, Queue

LOG = Exchange("log", "fanout", durable=False, auto_delete=True)


def main() -> None:
    with Connection(os.environ.get("BROKER", "amqp://")) as connection:
        servers = [Queue(name, LOG, exclusive=True)(connection) for name in ("disk", "console", "mail")]
        for server in servers:
            server.declare()

        def log(text: str) -> None:
            connection.Producer().publish(text, exchange=LOG)
            for server in servers:
                message = server.get(no_ack=True)
                print(f"{server.name}: {message.payload if message else 'nothing'}")

        log("first line")
        servers[2].unbind_from(LOG)
        log("second line")


if __name__ == "__main__":
    main()
