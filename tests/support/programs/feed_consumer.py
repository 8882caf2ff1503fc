"""A process that feeds and consumes a range of numbers, and logs its progress to a file."""

import json
import os
import signal
import sys
import time
from collections.abc import Callable

from politics import feed, items


def main(path: str, options: str) -> None:
    """Run until the feed is finished. Log `+N PID` for a processed item, `=N PID` for a reduced one, and `!` last."""
    given = json.loads(options)
    count, pause, store = given["count"], given["pause"], {"store": given["store"], "lease_ttl": given["ttl"]}
    diary = os.open(path, os.O_WRONLY | os.O_APPEND)

    def write(letter: str) -> Callable[[int], object]:
        return lambda number: os.write(diary, f"{letter}{number} {os.getpid()}\n".encode())

    signal.signal(signal.SIGTERM, signal.default_int_handler)
    with feed("numbers", range(count), reduce=write("="), **store):
        numbers = items("numbers", **store)
        for number in numbers:
            time.sleep(pause)
            write("+")(number)
            numbers.done(number)
    write("!")(0)


if __name__ == "__main__":
    main(*sys.argv[1:])
