"""Answer letters in parallel with `ShardWorker`, keeping each customer's letters in order.

    export POLITICS_STORE=local://  # on several hosts, name a server instead
    python examples/letters.py --write      # create 200 letters
    python examples/letters.py              # in several terminals; then stop or kill one

The letters are files in `$LETTERS_FOLDER` (default `letters`), split into 16 shards by customer name. Each shard has
one owner at a time, so two processes never answer the same customer.

1. The shard is a CRC of the key. The built-in `hash` of a string differs between processes.
2. The job watches `term.lost`, and returns when its shard is reassigned.
3. Answering is an atomic rename, so killing the process cannot leave a letter half answered.
"""

import argparse
import logging
import os
import zlib
from pathlib import Path

from politics import ShardWorker, Term

DIRECTORY = Path(os.environ.get("LETTERS_FOLDER", "letters"))
CUSTOMERS = ("Alice", "Bob", "Carol", "Dave", "Erin", "Frank", "Grace", "Heidi", "Ivan", "Judy")


class Letters(ShardWorker):
    """Answers the letters of the customers in its shards."""

    group = "letters"
    shards = 16

    def perform(self, shard: int, term: Term) -> None:
        """Answer the shard's letters until it is reassigned."""
        while not term.lost.wait(0.1):
            for letter in sorted(DIRECTORY.glob("*.letter")):
                if zlib.crc32(letter.name.partition("-")[0].encode()) % self.shards == shard:
                    term.check()
                    letter.rename(letter.with_suffix(".answered"))
                    print(f"PID ({os.getpid()}) answered {letter.stem}", flush=True)
                    term.lost.wait(0.01)  # simulates work


def write() -> None:
    """Create 20 letters per customer."""
    DIRECTORY.mkdir(parents=True, exist_ok=True)
    for customer in CUSTOMERS:
        for number in range(20):
            (DIRECTORY / f"{customer}-{number:02}.letter").touch()


def main() -> None:
    """Write letters, or answer them until Ctrl-C."""
    parser = argparse.ArgumentParser(description="Answer letters, in order per customer.")
    parser.add_argument("--write", action="store_true", help="create 200 letters and exit")
    parser.add_argument("--store", metavar="URL", help="the lease store (default: $POLITICS_STORE)")
    options = parser.parse_args()
    if options.write:
        write()
        return
    logging.basicConfig(level=logging.INFO, format="%(asctime)s %(message)s")
    Letters(store=options.store).process()


if __name__ == "__main__":
    main()
