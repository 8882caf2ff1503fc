"""Count clicks in parallel with a feed. Each click is counted once, even if processes are killed.

python clicks.py access.log          in several terminals; or pass clicks.db to read a table
python clicks.py                     creates both inputs, and counts each with three processes
"""

import contextlib
import random
import sqlite3
import subprocess
import sys
import tempfile
from collections import Counter
from pathlib import Path

from politics import feed, items, lines, rows
from politics.sharing.feeds.sources import Source

PAGES = ("/", "/apples", "/pears")
QUERY = "SELECT id, page FROM clicks WHERE id > ? ORDER BY id LIMIT ?"


def clicks_in(path: Path) -> Source:
    """Return the clicks in chunks of 100: lines like "17 /apples", or rows like (17, "/apples")."""
    if path.suffix == ".db":
        return rows(lambda: sqlite3.connect(path), QUERY, window=100)
    return lines(path, per_item=100)


def count(path: Path) -> None:
    """Count chunks until the feed is exhausted. The leader collects and prints the total."""
    store = f"sqlite:///{path.absolute()}.leases"  # use a shared store for several hosts
    total: Counter[str] = Counter()
    with feed("clicks", clicks_in(path), reduce=total.update, store=store, lease_ttl=3.0) as clicks:
        chunks = items(clicks)
        for chunk in chunks:
            pages = [click.split()[1] if isinstance(click, str) else click[1] for click in chunk]
            chunks.done(dict(Counter(pages)))
    if total:
        print(path.name, sorted(total.items()), flush=True)


def create_inputs(directory: Path) -> list[Path]:
    """Write the same 3,000 clicks to a log file and to a table."""
    clicks = [(number, random.choice(PAGES)) for number in range(1, 3001)]
    log, table = directory / "access.log", directory / "clicks.db"
    log.write_text("".join(f"{number} {page}\n" for number, page in clicks))
    with contextlib.closing(sqlite3.connect(table)) as db, db:
        db.execute("CREATE TABLE clicks (id INTEGER PRIMARY KEY, page TEXT)")
        db.executemany("INSERT INTO clicks VALUES (?, ?)", clicks)
    return [log, table]


def main() -> None:
    if sys.argv[1:]:
        count(Path(sys.argv[1]))
        return
    with tempfile.TemporaryDirectory() as directory:
        for path in create_inputs(Path(directory)):
            counters = [subprocess.Popen([sys.executable, __file__, path]) for _ in range(3)]
            for counter in counters:
                counter.wait()


if __name__ == "__main__":
    main()
