"""Stock prices on a topic exchange: each subscriber gets the prices whose key matches its pattern.

python examples/rabbitmq/stock_prices.py

In a pattern `*` matches one word, and `#` matches any number of words.
"""

import os

from kombu import Connection, Exchange, Queue

STOCKS = Exchange("stocks", "topic", durable=False, auto_delete=True)
PRICES = {"nasdaq.apple": 191.5, "nasdaq.google": 2870.1, "nyse.ibm": 142.3}


def main() -> None:
    with Connection(os.environ.get("BROKER", "amqp://")) as connection:
        queues = [
            Queue(f"prices of {pattern}", STOCKS, routing_key=pattern, exclusive=True)(connection)
            for pattern in ("nasdaq.apple", "nasdaq.*", "#")
        ]
        for queue in queues:
            queue.declare()
        for key, price in PRICES.items():
            connection.Producer().publish(price, exchange=STOCKS, routing_key=key)
        for queue in queues:
            while message := queue.get(no_ack=True):
                print(f"{queue.name}: {message.delivery_info['routing_key']} costs {message.payload}")


if __name__ == "__main__":
    main()
