"""A stand-in for the warehouse's API. To simulate an outage, create the file `warehouse-down`."""

from pathlib import Path


def send(order: str) -> None:
    if Path("warehouse-down").exists():
        raise ConnectionError("the warehouse does not answer")
    print(f"sent {order}")
