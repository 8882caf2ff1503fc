"""Analyze all customers once per iteration, with 16 buckets spread over all workers.

    python examples/analyzer.py                       # in several terminals; then kill one
    politics run examples/analyzer.py:Analyzer        # the same, under a service manager
    politics status analyzer --store memcached://127.0.0.1:11211    # shows the assignments

Leases are stored in memcached at 127.0.0.1:11211; override that with `--store`. Results go to the
directory `$ANALYSIS_FOLDER` (default `analysis`). The structure follows the example in the Ruby gem Politics.

A customer's bucket is their number modulo 16, and each bucket writes one file. A `FenceGuard` stops a paused worker
from overwriting the result after its bucket has been reassigned.
"""

import argparse
import json
import logging
import os
from pathlib import Path

from politics import FenceGuard, StaticQueueWorker, Term

CUSTOMERS = 1000


class Analyzer(StaticQueueWorker):
    """Sums the spending of the customers in each bucket."""

    group = "analyzer"
    buckets = 16
    iteration_length = 60
    store = "memcached://127.0.0.1:11211"

    def perform(self, bucket: int, term: Term) -> None:
        """Analyze one bucket, and write the result."""
        directory = Path(os.environ.get("ANALYSIS_FOLDER", "analysis"))
        directory.mkdir(parents=True, exist_ok=True)
        spent = 0
        for customer in range(bucket, CUSTOMERS, self.buckets):
            term.check()
            spent += customer * 7 % 100  # stands in for a database query
            term.lost.wait(0.001)
        result = {"slot": term.iteration, "spent": spent, "by": os.getpid()}
        with FenceGuard(f"analyzer/{bucket}").locked(directory, term.fence):
            (directory / f"{bucket:02}.json").write_text(json.dumps(result))
        print(f"PID ({os.getpid()}) analyzed bucket {bucket} of {self.buckets}: ${spent}", flush=True)


def main() -> None:
    """Analyze until Ctrl-C."""
    parser = argparse.ArgumentParser(description="Analyze customers, each bucket on one worker.")
    parser.add_argument("--servers", metavar="HOST:PORT", nargs="+", help="the memcached servers (127.0.0.1:11211)")
    parser.add_argument("--store", metavar="URL", help="another store, such as sqlite:///leases.db")
    options = vars(parser.parse_args())
    logging.basicConfig(level=logging.INFO, format="%(asctime)s %(message)s")
    Analyzer(**options).process()


if __name__ == "__main__":
    main()
