"""`politics status --check`: the same for a monitoring system, as an exit status and one line."""

import contextlib
import io
import os
import queue
import shlex
import threading
import time
from collections.abc import Callable
from contextlib import AbstractContextManager
from typing import NoReturn

import typer

from election import BadPolicy, BadStoreURL, ElectionError
from election.clock import SystemClock
from politics.cli.common import printable
from politics.ops.overview.groups import Rows
from politics.ops.overview.health_check import Status, line, ours, verdict, verdict_on_runs
from politics.ops.overview.timeline import History

LIMIT = 7.0
"""Seconds after which there counts as no answer. Nagios kills a plugin after ten, and Python needs some to start."""
PATIENCE = 4.0
"""Seconds for which we look again if something is critical. Meanwhile a handover ends, and a leader with a lease of ten
seconds renews it, which shows that it lives even if its clock differs from ours."""
SILENT = 2.0
"""Seconds after its last answer from which a store counts as silent."""
PAUSE = 0.5
"""Seconds between two looks."""
FEWER = "name the groups to check"
"""What to do if there are too many leases."""

now = SystemClock().now


def end(status: Status, text: str) -> NoReturn:
    """Print the line, and exit."""
    print(printable(line(status, text)), flush=True)
    raise typer.Exit(status)


def check(
    opened: Callable[[], AbstractContextManager[Rows]],
    groups: list[str],
    doubt: str = "",
    ran_within: float | None = None,
) -> NoReturn:
    """Look at the groups, print one line, and exit, little more than `LIMIT` seconds later whatever the store does.

    Nothing is printed on standard error, since Icinga shows that among the output.

    Args:
        opened: opens the store, and looks at the groups.
        groups: those that must have a leader; empty: all that are known are looked at.
        doubt: what may be the reason if something is wrong.
        ran_within: check for a successful run in this many seconds instead of a leader.
    """
    answers, looking = queue.SimpleQueue[tuple[Status, str]](), list[Rows]()

    def answer() -> None:
        try:
            with opened() as rows:
                looking.append(rows)
                if ran_within is None:
                    answers.put(_watch(rows, groups))
                else:
                    answers.put(verdict_on_runs(rows.look(), ran_within, rows.now))
        except (BadStoreURL, BadPolicy) as exc:
            answers.put((Status.UNKNOWN, str(exc)))
        except ElectionError as exc:
            answers.put((Status.CRITICAL, f"No answer from the store: {exc}"))
        except BaseException as exc:  # noqa: BLE001 - with a traceback, Python would exit with the status of a warning
            answers.put((Status.UNKNOWN, repr(exc)))

    thread = threading.Thread(target=answer, name="politics-check", daemon=True)
    with contextlib.redirect_stderr(io.StringIO()):
        thread.start()
        until = now() + LIMIT
        try:
            status, text = answers.get(timeout=LIMIT)
        except queue.Empty:
            if looking and now() - looking[0].answered < SILENT:
                status, text = (
                    Status.UNKNOWN,
                    f"The store has too many leases to read them within {LIMIT:g} s: {FEWER}.",
                )
            else:
                status, text = Status.CRITICAL, f"No answer from the store within {LIMIT:g} s."
        thread.join(max(0.0, until - now()))  # it closes the store
        try:
            end(status, f"{text} {doubt}" if doubt and status else text)
        finally:
            if thread.is_alive():  # the interpreter might wait for what still waits for the store
                os._exit(status)


def _watch(rows: Rows, groups: list[str]) -> tuple[Status, str]:
    """Look until nothing is critical, or `PATIENCE` is over; return the last verdict."""
    history, until = History(wanted=groups), now() + PATIENCE
    while True:
        found = rows.look() if groups else ours(rows.look())
        history.see(found, rows.now)
        status, text = verdict(history.wrong(rows.now), found)
        if status is Status.UNKNOWN and rows.trouble:
            return status, f"{rows.trouble}."
        if status is not Status.CRITICAL:
            return status, " ".join(filter(None, [text, rows.unheard, rows.trouble]))
        if now() >= until:
            idle = {trouble.about for trouble in history.wrong(rows.now) if trouble.kind == "leaderless"}
            jobs = [row["group"] for row in found if "tick" in row and row["group"] in idle and not row["members"]]
            if jobs and not groups:
                return status, f"{text} If {jobs[0]} was removed, run: politics forget {shlex.quote(jobs[0])}"
            locks = [row["group"] for row in found if "ran" in row and not row["leader"]] if groups else []
            return status, f"{text} If {locks[0]} is a line of cron, add --ran-within 26h." if locks else text
        time.sleep(PAUSE)
