"""Keeps Django's database connections usable outside of a request. Reached through `user_code()`.

Django only closes broken connections between requests. Without the same cleanup here, every job would fail after a
database restart. Nothing in this module imports Django unless the application already has.
"""

import sys
from collections.abc import Callable

from politics.runtime.loggers import guarded_logger

log = guarded_logger("politics")


def close_stale_connections(*, shared: bool = False, last: bool = False) -> None:
    """Close this thread's stale connections, as Django does between requests.

    Args:
        shared: other code may be reading from the connections, so close only broken ones.
        last: the thread is about to exit, so close all of them.
    """
    db = sys.modules.get("django.db")
    if not db:
        return
    try:
        for connection in db.connections.all(initialized_only=True):
            if connection.connection is None or connection.in_atomic_block:  # leave the caller's transaction open
                continue
            if last:
                connection.close()
            elif shared:
                if not connection.is_usable():
                    connection.close()
            else:
                connection.queries_log.clear()
                connection.close_if_unusable_or_obsolete()
                connection.health_check_enabled = True  # detects a connection that broke while idle
    except Exception:  # e.g. Django is not configured; a job that needs it will report that itself
        log.debug("could not clean up Django's connections", exc_info=True)


async def schedule_cleanup() -> Callable[[], object]:
    """Queue a cleanup on the thread that runs Django's async queries. Return a function that cancels it."""
    if "django.db" not in sys.modules:
        return lambda: None
    import asyncio

    from asgiref.sync import sync_to_async  # a dependency of Django

    # Not awaited, because that thread may be busy with another job's slow query.
    cleanup = asyncio.ensure_future(sync_to_async(close_stale_connections)(shared=True))
    await asyncio.sleep(0)  # lets the task enqueue the call ahead of the job's queries
    return cleanup.cancel
