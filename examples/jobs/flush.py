"""Inspect job queues and empty one: `python flush.py`."""

import os

from politics.jobs import Queue

DATABASE = os.environ.get("POLITICS_JOBS", "sqlite:///flush.db")


def main() -> None:
    with Queue(DATABASE, "letters") as letters, Queue(DATABASE, "parcels") as parcels:
        letters.put_many(["Ann", "Bob", "Cid"])
        parcels.put("a book")
        for queue in (letters, parcels):
            print(f"{queue.name}: {queue.size()} waiting")
        print("all queues:", *letters.queues())
        for job in letters.flush():
            with job:
                print("discarded:", job.data)
        print("letters:", letters.stats())


if __name__ == "__main__":
    main()
