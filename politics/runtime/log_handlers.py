"""Keeps a log handler that raises from stopping a worker.

loguru attributes a record to the nearest frame outside `logging`, which is in this module. So it must stay in the
package `politics`, which applications name in their filters.
"""

import contextlib
import functools
import logging
from collections.abc import Collection

from election.runtime.loggers import LOGGER_PREFIXES, loggers_under


def contain_handler_errors(prefixes: Collection[str] = LOGGER_PREFIXES) -> None:
    """Make these top-level loggers, and those that exist under them, report a handler's error instead of raising it.

    `logging` leaves that to each handler, and some do not do it, such as Django's `AdminEmailHandler`. The error would
    then surface between a job's end and the write of its result. The application's own loggers are not affected.
    """
    for prefix in prefixes:
        logging.getLogger(prefix)  # creates it, if its modules have not been imported yet
    for logger in loggers_under(prefixes):
        # An instance attribute hides `Logger.handle` for this logger only. One that is already there is kept.
        vars(logger).setdefault("handle", functools.partial(_handle_or_report, logger))


def _handle_or_report(logger: logging.Logger, record: logging.LogRecord) -> None:
    try:
        type(logger).handle(logger, record)
    except Exception:  # noqa: BLE001 - a handler that calls `sys.exit` means it
        _report_handler_error(record)


def _report_handler_error(record: logging.LogRecord) -> None:
    """Print the current exception and the record to stderr, as a well-behaved handler does."""
    with contextlib.suppress(Exception):  # stderr may be closed
        logging.Handler().handleError(record)
