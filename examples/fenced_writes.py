"""Fencing tokens: a database and a file both reject writes from a leader that was paused too long.

    python examples/fenced_writes.py

Two candidates compete for one lease. The first stops renewing, which simulates a pause, so the second takes over. The
first then resumes, still believing that it is the leader, and tries to write.
"""

import contextlib
import sqlite3
import tempfile
from pathlib import Path

from election import Candidate, LeasePolicy, StaleFence, open_register
from politics import FenceGuard

guard = FenceGuard("accounts")


def book_in_table(db: sqlite3.Connection, fence: int, text: str) -> None:
    """Check the fencing token and write in one transaction."""
    with db:
        guard.check(db, fence)
        db.execute("INSERT INTO bookings VALUES (?, ?)", (fence, text))


def book_in_file(directory: Path, fence: int, text: str) -> None:
    """Check the fencing token and write under one file lock."""
    with guard.locked(directory, fence), (directory / "bookings.txt").open("a") as file:
        file.write(f"{fence} {text}\n")


def main() -> None:
    """Write as the first leader, then as the second, then as the first again."""
    store, policy = open_register("memory://"), LeasePolicy(ttl=0.2)
    with tempfile.TemporaryDirectory() as name, contextlib.closing(sqlite3.connect(":memory:")) as db:
        directory = Path(name)
        db.execute("CREATE TABLE bookings (fence INTEGER, text TEXT)")
        guard.prepare(db)

        def book(fence: int, text: str) -> None:
            try:
                book_in_table(db, fence, text)
                book_in_file(directory, fence, text)
                print(f"booked:    {text}")
            except StaleFence as exc:
                print(f"rejected: {text} ({exc})")

        paused = Candidate(store, "accounts", policy, renew_with=lambda _register, _term: None).campaign()
        book(paused.fence, "salaries, by the first")
        with Candidate(store, "accounts", policy).campaign() as term:
            book(term.fence, "taxes, by the second")
            book(paused.fence, "salaries again, by the first")
            try:
                book_in_file(directory, paused.fence, "salaries again, by the first")
            except StaleFence:
                print("rejected: by the file, too")

        rows = db.execute("SELECT text FROM bookings").fetchall()
        print(f"in the table: {[text for (text,) in rows]}")
        print(f"in the file:  {(directory / 'bookings.txt').read_text().splitlines()}")
    db.close()


if __name__ == "__main__":
    main()
