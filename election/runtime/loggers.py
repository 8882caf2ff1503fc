"""Makes sure that this library's warnings reach the application's log, do not flood it, and stop no thread."""

import contextlib
import functools
import logging
from collections.abc import Collection, Hashable

from election.runtime.django_pool import returning_pooled_connections
from election.runtime.signals import is_from_signal_handler

LOGGER_PREFIXES = {"politics", "election", "discovery"}
"""The top-level names of this library's loggers."""

_canary = logging.getLogger("a logger that no program names")
"""A canary: if it is disabled, all existing loggers were, as opposed to ours being disabled by name."""


def guarded_logger(name: str) -> logging.Logger:
    """Return the logger `name`, which from now on reports an error in a filter or handler instead of raising it.

    `logging` never catches a filter's error. It leaves a handler's error to that handler, and some do not catch it,
    such as Django's `AdminEmailHandler`. The error would then end whichever of our threads was logging. The
    application's own loggers are not affected.
    """
    logger = logging.getLogger(name)
    # An instance attribute hides `Logger.handle` for this logger only. One that is already there is kept.
    vars(logger).setdefault("handle", functools.partial(_handle_or_report, logger))
    return logger


def _handle_or_report(logger: logging.Logger, record: logging.LogRecord) -> None:
    with returning_pooled_connections():  # a handler may write to Django's database, on a thread that ends soon
        try:
            type(logger).handle(logger, record)
        except Exception as exc:  # a handler that calls `sys.exit` means it
            if is_from_signal_handler(exc):
                raise
            _report_handler_error(record)


def _report_handler_error(record: logging.LogRecord) -> None:
    """Print the current exception and the record to stderr, as a well-behaved handler does."""
    with contextlib.suppress(Exception):  # stderr may be closed
        logging.Handler().handleError(record)


def enable_loggers() -> None:
    """Re-enable this library's loggers if they were disabled wholesale.

    By default, `logging.config.dictConfig` and `fileConfig` disable every existing logger. Ours already exist by then,
    so the application would miss leader changes and errors in its own jobs.
    """
    if not _canary.disabled:
        return
    for logger in loggers_under(LOGGER_PREFIXES):
        logger.disabled = False
    _canary.disabled = False


def loggers_under(prefixes: Collection[str]) -> list[logging.Logger]:
    """Return the existing loggers with these top-level names, and their descendants."""
    return [
        logger
        for name, logger in logging.root.manager.loggerDict.copy().items()
        if isinstance(logger, logging.Logger) and name.partition(".")[0] in prefixes
    ]


@functools.lru_cache(maxsize=1000)  # bounded, because the arguments may include any number of different lock names
def warn_once(log: logging.Logger, text: str, *args: Hashable, level: int = logging.WARNING) -> None:
    """Log a message unless this process has already logged it with the same arguments.

    This is for a mistake in the configuration. For a problem that comes and goes, use `election.retries.LogThrottle`.
    """
    log.log(level, text, *args, stacklevel=2)
