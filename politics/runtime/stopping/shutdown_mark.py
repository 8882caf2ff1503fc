"""Tells a shutdown from a crash, when a job has outlasted the shutdown and its lease is left to expire. Pure.

A job's commands or thread pool may run until the process has ended, so nothing can release its lease. Without the mark,
the next leader would count a crash, and a deployment to several hosts could use up the run's allowed crashes.
"""

from election.record import Record, State

SHUTDOWN = "shutdown"
"""The metadata key of the mark. Its value is the term's fencing token, so that it never applies to a later term."""


def is_held_without_shutdown(record: Record) -> bool:
    """Return whether a former leader's last record shows neither a release nor a shutdown."""
    return record.state is State.HELD and record.note.get(SHUTDOWN) != record.fence
