"""Lets a served object recover from a restart of its Django database.

Django replaces a broken connection only between requests, and a remote call is not a request. Unlike Django, we never
close a healthy connection: a service may keep a temporary table or an advisory lock between calls.

Nothing in this module imports Django unless the application already has.
"""

import asyncio
import contextlib
import logging
import sys
from typing import Any

log = logging.getLogger(__name__)

_POSTGRESQL_FAILED_TRANSACTION = 3  # libpq's PQTRANS_INERROR
_cleanups = set[asyncio.Task[None]]()  # an event loop keeps only weak references to its tasks


def close_broken_connections() -> None:
    """Close this thread's broken connections, so that the next query reconnects. Never raises."""
    if not _uses_django():
        return
    try:
        for connection in sys.modules["django.db"].connections.all(initialized_only=True):
            _close_if_broken(connection)
    except Exception:  # the call has been answered, and the next one reports what is wrong with the database
        log.debug("could not check Django's connections", exc_info=True)


def close_broken_connections_soon() -> None:
    """From a coroutine, queue `close_broken_connections` on the thread that runs Django's async queries.

    It does not wait, because that thread may be busy with another call's slow query.
    """
    if not _uses_django():
        return
    with contextlib.suppress(RuntimeError):  # the coroutine is being discarded after its loop has closed
        cleanup = asyncio.get_running_loop().create_task(_close_on_query_thread())
        _cleanups.add(cleanup)
        cleanup.add_done_callback(_cleanups.discard)


async def _close_on_query_thread() -> None:
    from asgiref.sync import sync_to_async  # a dependency of Django

    with contextlib.suppress(RuntimeError):  # the interpreter is exiting, and that thread has ended
        await sync_to_async(close_broken_connections)()


def _uses_django() -> bool:
    """Return whether the application has imported Django's ORM, and has loaded its settings."""
    if "django.db" not in sys.modules:
        return False
    settings = getattr(sys.modules.get("django.conf"), "settings", None)
    return settings is not None and bool(settings.configured)


def _close_if_broken(connection: Any) -> None:
    if not connection.errors_occurred or connection.connection is None or _is_in_transaction(connection):
        return
    if connection.is_usable():
        connection.errors_occurred = False  # as Django does, so that one error costs one check
    else:
        connection.close()


def _is_in_transaction(connection: Any) -> bool:
    """Return whether the application has a transaction to end. A new connection would hide that it has failed."""
    if connection.in_atomic_block or not connection.autocommit:
        return True
    # Django does not know of a transaction that began in raw SQL. Once that has failed, the connection looks unusable.
    is_postgresql: bool = connection.vendor == "postgresql"
    return is_postgresql and connection.connection.info.transaction_status == _POSTGRESQL_FAILED_TRANSACTION
