"""Spend the pork barrel: several workers share a queue, and only the leader spends from it.

    python examples/pork_spending.py --fill     # create 100 pieces of pork
    python examples/pork_spending.py            # in several terminals; then kill the leader
    politics run examples/pork_spending.py:PorkSpendingTokenWorker      # the same, under a service manager

Leases are stored in memcached at 127.0.0.1:11211; override that with `--store`. The queue is the
directory `$PORK_FOLDER` (default `pork`). The structure follows the example in the Ruby gem Politics.

Each piece is spent exactly once, even if the leader is killed. That guarantee comes from an atomic rename from `queue`
to `spent`, not from the lease. The lease ensures that one worker is active while the others are on standby.
"""

import argparse
import logging
import os
import random
import time
from pathlib import Path
from typing import cast

from politics import Term, TokenWorker


class PorkSpendingQueue:
    """A directory of `*.pork` files. Each file contains an amount of money."""

    def __init__(self, directory: Path | None = None) -> None:
        root = directory or Path(os.environ.get("PORK_FOLDER", "pork"))
        self.queue, self.spent = root / "queue", root / "spent"
        for path in (self.queue, self.spent):
            path.mkdir(parents=True, exist_ok=True)

    def start_spending(self, pieces: int = 100) -> None:
        """Fill the queue with this many pieces of random size."""
        fill = time.time_ns()
        for number in range(pieces):
            path = self.queue / f"{fill}-{number:03}"
            path.write_text(str(random.randint(1_000, 1_000_000)))
            path.rename(path.with_suffix(".pork"))  # `pop` sees it only once it is complete

    def pop(self, spender: str) -> str | None:
        """Remove the piece with the smallest name and return its amount, or None if the queue is empty."""
        for path in sorted(self.queue.glob("*.pork")):
            try:
                amount = path.read_text()
                path.rename(self.spent / f"{path.stem}-{spender}.pork")
            except FileNotFoundError:
                continue  # another process was faster
            return amount
        return None


class PorkSpendingTokenWorker(TokenWorker):
    """Spends five pieces per iteration, one per second."""

    group = "pork_spending_token_worker"
    iteration_length = 10
    store = "memcached://127.0.0.1:11211"

    def perform(self, term: Term) -> None:
        """Spend up to five pieces."""
        pork = PorkSpendingQueue()
        for _ in range(5):
            term.check()
            amount = pork.pop(spender=f"{term.fence}-{os.getpid()}")
            if amount is None:
                break
            print(f"PID ({os.getpid()}) just spent: ${amount}", flush=True)
            term.lost.wait(cast(float, self.iteration_length) / 10)


def main() -> None:
    """Fill the queue, or spend it until Ctrl-C."""
    parser = argparse.ArgumentParser(description="Spend the pork barrel.")
    parser.add_argument("--fill", action="store_true", help="add 100 pieces to the queue and exit")
    parser.add_argument("--servers", metavar="HOST:PORT", nargs="+", help="the memcached servers (127.0.0.1:11211)")
    parser.add_argument("--store", metavar="URL", help="another store, such as local://")
    parser.add_argument("--iteration-length", metavar="SECONDS", type=float, help="time between runs (10)")
    parser.add_argument("--lease-ttl", metavar="SECONDS", type=float, help="lease duration (10)")
    options = vars(parser.parse_args())
    if options.pop("fill"):
        PorkSpendingQueue().start_spending()
        return
    logging.basicConfig(level=logging.INFO, format="%(asctime)s %(message)s")
    PorkSpendingTokenWorker(**options).process()


if __name__ == "__main__":
    main()
