"""A job with a fencing token and an idempotency key. Start it twice in one directory, and freeze the leader.

    politics run examples/outbox.py --store local://

docs/fencing.md#try-it-with-two-workers has the steps. The table's primary key makes the job safe to repeat.
"""

import sqlite3
import time
from contextlib import closing

from politics import FenceGuard, Term, TokenWorker

guard = FenceGuard("outbox")


class Mailer(TokenWorker):
    group = "outbox"
    schedule = "*/10 * * * * *"  # six fields: every ten seconds

    def perform(self, term: Term) -> None:
        print(f"writing the letter of {term.tick:%X}")
        time.sleep(3)
        with closing(sqlite3.connect("outbox.db")) as outbox, outbox:  # one transaction
            outbox.execute("CREATE TABLE IF NOT EXISTS letters (tick TEXT PRIMARY KEY)")
            guard.prepare(outbox)  # creates the table of fencing tokens
            guard.check(outbox, term.fence)  # raises StaleFence
            outbox.execute("INSERT OR IGNORE INTO letters VALUES (?)", (str(term.tick),))
        print(f"the letter of {term.tick:%X} is in the outbox")
