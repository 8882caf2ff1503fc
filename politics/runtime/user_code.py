"""Calls the work of a program on a thread of ours, and knows what its errors mean."""

import contextlib
import logging
import os
import signal
import sys
from collections.abc import Callable, Iterator
from concurrent.futures import BrokenExecutor
from typing import TypeVar

from election.errors import BadPolicy, ElectionError
from election.runtime.forks import fork_detector
from election.runtime.loggers import enable_loggers
from politics.runtime.protocols import WorkTerm
from politics.runtime.validation import describe_unrun_result

log = logging.getLogger("politics")

SIGNAL_SPREAD_SECONDS = 1.0
"""If a signal has ended a child process of the work and was sent to us too, it reaches us within so many seconds."""

T = TypeVar("T")


class WorkNeverRan(BadPolicy):
    """The work returned something that would have to be awaited or iterated. This ends the worker."""


class MainThreadEnded(ElectionError):
    """The work needs a new thread, and there is none in this process any more. This ends the worker."""


def close_stale_django_connections(*, shared: bool = False, last: bool = False) -> None:
    """Do for the database connections of this thread what Django does between two requests, if the program uses Django.

    Otherwise Django keeps a connection that broke because its database was restarted, and all later work fails.

    Args:
        shared: other work may be reading from the same connections, so close only the broken ones.
        last: this thread ends, and no other one can use them, so close all.
    """
    if not (db := sys.modules.get("django.db")):
        return
    try:
        for connection in db.connections.all(initialized_only=True):
            if connection.connection is None or connection.in_atomic_block:  # a transaction of the caller's goes on
                continue
            if last or (shared and not connection.is_usable()):
                connection.close()
            elif not shared:
                connection.queries_log.clear()
                connection.close_if_unusable_or_obsolete()
                connection.health_check_enabled = True  # what broke while nobody used it is found before the next query
    except Exception:  # Django has no settings, say. If the work needs it, the work fails and says why
        log.debug("the connections of Django are left as they are", exc_info=True)


def is_success_exit(end: SystemExit) -> bool:
    """Return whether the exit status is 0. Commands of click, typer and argparse exit with it when all went well."""
    return end.code in (None, 0)


@contextlib.contextmanager
def child_ends_here(group: str, label: str) -> Iterator[None]:
    """End each child process that the work in this block forks, if it reaches the end of the block, too.

    What follows is for the parent alone.
    """
    forked = fork_detector()
    try:
        yield
    except BaseException as exc:
        if not forked():
            raise
        if isinstance(exc, SystemExit):
            os._exit(exc.code if isinstance(exc.code, int) else int(exc.code is not None))
        log.exception("%s: a child that the work of %s forked failed", group, label)
        os._exit(1)
    finally:
        if forked():
            os._exit(0)


def run_work(work: Callable[[], T], group: str, label: str) -> T:
    """Call the work, which logs call `label`; return what it returns.

    Raises:
        WorkNeverRan: calling the work has run nothing.
        MainThreadEnded: the work has failed because this process gets no new threads any more.
    """
    close_stale_django_connections()
    try:
        with child_ends_here(group, label):
            result = work()
    except BaseException as exc:
        if ended := main_thread_ended(exc):
            raise ended from exc
        add_remedy(exc)
        raise
    finally:
        enable_loggers()  # the work may have configured logging
        close_stale_django_connections()
    if trouble := describe_unrun_result(result):
        raise WorkNeverRan(trouble)
    return result


_ELSEWHERE = "The work runs in a thread of its own: "
REMEDIES = {
    "can't start new thread": "This machine or container allows no more threads: see `ulimit -u`, TasksMax= of systemd "
    "and --pids-limit of Docker. A Docker before 20.10.10 allows none at all to newer images: update it.",
    "signal only works in main thread": f"{_ELSEWHERE}handle signals before you start the worker, or do what needs "
    "them in a process of its own.",
    "created in a thread can only be used in that same thread": f"{_ELSEWHERE}connect in the work, not before it.",
    "no current event loop in thread": f"{_ELSEWHERE}write `async def`, or call asyncio.run().",
}
"""What to do about errors of programs that have worked in a main thread, by a part of what these say."""


def add_remedy(error: BaseException) -> None:
    """Add to an error what to do about it, if that is known."""
    with contextlib.suppress(Exception):  # its own `str` may raise
        text = str(error)
        for said, remedy in REMEDIES.items():
            if said in text and remedy not in getattr(error, "__notes__", ()):
                error.add_note(remedy)


REFUSALS = ("after interpreter shutdown", "at interpreter shutdown", "register atexit after shutdown")
"""What Python says when it refuses work in a thread pool, a new thread (3.12), or the first import of thread pools."""


def main_thread_ended(error: BaseException | None) -> MainThreadEnded | None:
    """Return an error that says what to do if `error` was raised because the main thread has ended; otherwise None."""
    while error:
        if isinstance(error, RuntimeError) and any(refusal in str(error) for refusal in REFUSALS):
            return MainThreadEnded(
                "the main thread of this process has ended, and since then Python refuses to do anything in a new "
                "thread: let that thread wait for the end of the program, with process() for example"
            )
        error = error.__cause__ or error.__context__
    return None


def child_was_killed(error: BaseException) -> bool:
    """Return whether the work has failed because a signal ended one of its own child processes.

    systemd and a terminal send the signal that stops us to our child processes too, and those may get it first.
    """
    killed = getattr(error, "returncode", 0) in (-signal.SIGTERM, -signal.SIGINT)
    return killed or isinstance(error, BrokenExecutor | KeyboardInterrupt)  # both from a process pool


def was_to_stop(term: WorkTerm, error: BaseException) -> bool:
    """Return whether work has failed, with any error, because it was asked to stop. Then another process must do it."""
    return term.lost.wait(SIGNAL_SPREAD_SECONDS if child_was_killed(error) else SIGNAL_SPREAD_SECONDS / 20)
