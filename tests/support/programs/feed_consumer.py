"""A process that offers to feed numbers, works on them, and writes down in a file what it has done."""

import json
import os
import signal
import sys
import time
from collections.abc import Callable

from politics import feed, items


def main(path: str, options: str) -> None:
    """Take part until all is done. A line is a letter and a number: `+` an item is done, `=` its result was taken."""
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
