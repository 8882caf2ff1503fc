"""Send a custom object as JSON, so that an untrusted message cannot execute code.

python examples/rabbitmq/users.py
"""

import os
from dataclasses import asdict, dataclass

from kombu import Connection, Queue


@dataclass
class User:
    name: str
    email: str

    def greeting(self) -> str:
        return f"Hi, I am {self.name}, and you reach me at {self.email}"


def main() -> None:
    with Connection(os.environ.get("BROKER", "amqp://")) as connection:
        queue = Queue("users", exclusive=True)(connection)
        queue.declare()
        connection.Producer().publish(asdict(User("Mark", "mark@example.com")), routing_key="users")

        message = queue.get(no_ack=True)
        print(f"serialized: {message.body}")
        print(User(**message.payload).greeting())


if __name__ == "__main__":
    main()
