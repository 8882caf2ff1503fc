"""One elected consumer ships orders in sequence. If it dies, a standby takes over.

    export POLITICS_STORE=local://  # on several hosts, name a server instead
    python examples/rabbitmq/orders.py                 # in several terminals
    python examples/rabbitmq/orders.py publish 100     # enqueue 100 orders

A message can be processed twice: by a consumer that was killed or paused, and by its successor. Each order still ships
once, because the order number is the primary key and the guard rejects writes from a replaced consumer.

The table is in an SQLite file (`$ORDERS`, default orders.db), so that you can try this on one host. On several hosts,
use a shared database.
"""

import logging
import os
import sqlite3
import sys

from kombu import Connection, Queue

from election import FenceGuard
from politics.integrations.amqp import ElectedConsumer, LeaseTerm, Message

BROKER = os.environ.get("BROKER", "amqp://")
ORDERS = Queue("orders")


class Shipping(ElectedConsumer):
    def __init__(self) -> None:
        super().__init__(BROKER, ORDERS)
        self.guard = FenceGuard("orders")
        self.table = sqlite3.connect(os.environ.get("ORDERS", "orders.db"), check_same_thread=False)
        self.table.execute("CREATE TABLE IF NOT EXISTS shipped (number INTEGER PRIMARY KEY, pid INTEGER)")
        self.guard.prepare(self.table)

    def perform(self, message: Message, term: LeaseTerm) -> None:
        """Check the fencing token and record the shipment in one transaction."""
        with self.table:
            self.guard.check(self.table, term.fence)
            self.table.execute("INSERT OR IGNORE INTO shipped VALUES (?, ?)", (message.payload["order"], os.getpid()))


def publish(count: int) -> None:
    with Connection(BROKER, transport_options={"confirm_publish": True}) as connection:
        for number in range(1, count + 1):
            connection.Producer().publish({"order": number}, routing_key=ORDERS.name, declare=[ORDERS])


if __name__ == "__main__":
    if sys.argv[1:2] == ["publish"]:
        publish(int(sys.argv[2]))
    else:
        logging.basicConfig(level=logging.INFO)
        Shipping().process()
