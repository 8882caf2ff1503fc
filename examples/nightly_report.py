"""A fault-tolerant cron job: several hosts share a nightly report, and it is written once.

    export POLITICS_STORE=memcached://cache.example.com
    python examples/nightly_report.py         # on every host
    python examples/nightly_report.py --show  # print the reports
    politics trigger nightly-report           # run it now

Three things make it safe:

1. The report's date comes from the tick, which is stored with the lease. Each night gets one report whichever host
   is the leader, and a missed night is caught up when the hosts are back.
2. A new leader records its fencing token in the archive before it starts.
3. The archive rejects a smaller token in the same transaction as the write. A paused leader that resumes after being
   replaced can therefore do no harm.

The archive is an SQLite file, so that you can try this on one host. On several hosts, use a shared database with the
same `mark` table and statements.

`$NIGHTLY_ARCHIVE` is the file (default nightly.db). `$NIGHTLY_PACE` is the seconds per chapter (default 2).
"""

import argparse
import contextlib
import logging
import os
import sqlite3
from datetime import datetime, timedelta

from politics import LeadershipLost, Term, TokenWorker

CHAPTERS = ("income", "spending", "pork")


class StaleFence(LeadershipLost):
    """The archive has seen a newer leader. As a `LeadershipLost`, this marks the run as interrupted."""


class Archive:
    """Stores one report per night, and the highest fencing token seen so far."""

    def __init__(self, path: str) -> None:
        self.db = sqlite3.connect(path, timeout=5, isolation_level=None)
        self.db.execute("CREATE TABLE IF NOT EXISTS mark (one INTEGER PRIMARY KEY CHECK (one = 1), fence INTEGER)")
        self.db.execute("INSERT OR IGNORE INTO mark VALUES (1, 0)")
        self.db.execute("CREATE TABLE IF NOT EXISTS reports (night TEXT PRIMARY KEY, text TEXT, fence INTEGER)")

    def advance_fence(self, fence: int) -> None:
        """Reject all earlier leaders from now on. Raises `StaleFence` if a newer leader has been seen."""
        if self.db.execute("UPDATE mark SET fence = ? WHERE fence <= ?", (fence, fence)).rowcount == 0:
            raise StaleFence(f"Fencing token {fence} is stale: the archive has seen a newer leader")

    def write(self, night: str, text: str, fence: int) -> None:
        """Check the fencing token and store the report in one transaction. Raises `StaleFence`."""
        self.db.execute("BEGIN IMMEDIATE")
        try:
            self.advance_fence(fence)
            self.db.execute("INSERT OR IGNORE INTO reports VALUES (?, ?, ?)", (night, text, fence))
        except BaseException:
            self.db.execute("ROLLBACK")
            raise
        self.db.execute("COMMIT")

    def has(self, night: str) -> bool:
        """Return whether that night's report exists."""
        return self.db.execute("SELECT 1 FROM reports WHERE night = ?", (night,)).fetchone() is not None

    def reports(self) -> list[tuple[str, str, int]]:
        """Return (night, text, fencing token) for each report."""
        return self.db.execute("SELECT night, text, fence FROM reports ORDER BY night").fetchall()

    def close(self) -> None:
        """Close the file."""
        self.db.close()


def open_archive() -> Archive:
    """Open the archive at `$NIGHTLY_ARCHIVE`."""
    return Archive(os.environ.get("NIGHTLY_ARCHIVE", "nightly.db"))


class NightlyReport(TokenWorker):
    """Writes a report at 02:00 every night."""

    group = "nightly-report"
    schedule = "0 2 * * *"
    timezone = "Europe/Berlin"

    def perform(self, term: Term) -> None:
        """Write the night's report, unless an earlier leader already has."""
        night = night_of(term.local_tick)
        with contextlib.closing(open_archive()) as archive:
            if archive.has(night):
                print(f"PID ({os.getpid()}) found the report of {night}", flush=True)
                return
            archive.advance_fence(term.fence)
            print(f"PID ({os.getpid()}) started the report of {night}", flush=True)
            archive.write(night, compose(night, term), term.fence)
            print(f"PID ({os.getpid()}) wrote the report of {night}", flush=True)


def night_of(local_tick: datetime) -> str:
    """Return the report date for a tick. A manual run before 02:00 belongs to the previous night."""
    return str((local_tick - timedelta(hours=2)).date())


def compose(night: str, term: Term) -> str:
    """Return the report's text. This takes a few seconds, and stops as soon as leadership is lost."""
    lines = [f"Report of {night}"]
    for chapter in CHAPTERS:
        term.lost.wait(float(os.environ.get("NIGHTLY_PACE", "2")))  # simulates work
        term.check()
        lines.append(f"{chapter}: as expected")
    return "\n".join(lines)


def main() -> None:
    """Show the reports, or write them until Ctrl-C."""
    parser = argparse.ArgumentParser(description="Write one report for each night.")
    parser.add_argument("--show", action="store_true", help="print all reports and exit")
    parser.add_argument("--store", metavar="URL", help="the lease store (default: $POLITICS_STORE)")
    options = parser.parse_args()
    if options.show:
        with contextlib.closing(open_archive()) as archive:
            for _, text, fence in archive.reports():
                print(f"{text}\n(fence {fence})\n")
        return
    logging.basicConfig(level=logging.INFO, format="%(asctime)s %(message)s")
    NightlyReport(store=options.store).process()


if __name__ == "__main__":
    main()
