"""A `ReadWriteLock` stops readers from seeing a file while it is being rewritten.

    python examples/price_list.py

Three readers and two writers run on one host, without a server. To use several hosts, set
POLITICS_STORE=memcached://cache.example.com and put the file on shared storage.
"""

import os
import subprocess
import sys
import tempfile
from pathlib import Path

from election import ReadWriteLock

ITEMS = ("apples", "pears", "plums")


def read(file: Path, lock: ReadWriteLock) -> None:
    """Read the file ten times, and check that it is never half written."""
    for _ in range(10):
        with lock.read:
            prices = {line.split()[1] for line in file.read_text().splitlines()}
        assert len(prices) == 1, f"half of a list: {prices}"
    print(f"{os.getpid()} read 10 complete lists")


def write(file: Path, lock: ReadWriteLock) -> None:
    """Rewrite the file five times, line by line."""
    for number in range(5):
        with lock.write as term, file.open("w") as lines:
            for item in ITEMS:
                term.check()  # raises if the lock is lost, e.g. after a suspend
                print(item, f"{os.getpid()}.{number}", file=lines, flush=True)
    print(f"{os.getpid()} wrote 5 lists")


def main() -> None:
    """Start all readers and writers, or run as one of them."""
    if sys.argv[1:]:
        file = Path(sys.argv[2])
        work = {"read": read, "write": write}[sys.argv[1]]
        work(file, ReadWriteLock("price list", store=os.environ["POLITICS_STORE"], ttl=3.0))
        return
    with tempfile.TemporaryDirectory() as directory:
        os.environ.setdefault("POLITICS_STORE", f"sqlite:///{directory}/locks.db")
        file = Path(directory) / "prices"
        file.write_text("apples 1\npears 1\n")
        roles = ("read", "write", "read", "write", "read")
        running = [subprocess.Popen([sys.executable, __file__, role, str(file)]) for role in roles]
        sys.exit(max(process.wait() for process in running))


if __name__ == "__main__":
    main()
