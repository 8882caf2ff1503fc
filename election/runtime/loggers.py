"""Makes sure that this library's warnings reach the application's log, do not flood it, and cannot stop a worker."""

import contextlib
import functools
import logging
from collections.abc import Collection, Hashable

LOGGER_PREFIXES = {"politics", "election", "discovery"}
"""The top-level names of this library's loggers."""

_canary = logging.getLogger("a logger that no program names")
"""A canary: if it is disabled, all existing loggers were, as opposed to ours being disabled by name."""


def enable_loggers() -> None:
    """Re-enable this library's loggers if they were disabled wholesale.

    By default, `logging.config.dictConfig` and `fileConfig` disable every existing logger. Ours already exist by then,
    so the application would miss leader changes and errors in its own jobs.
    """
    if not _canary.disabled:
        return
    for logger in _loggers_under(LOGGER_PREFIXES):
        logger.disabled = False
    _canary.disabled = False


def contain_handler_errors(prefixes: Collection[str] = LOGGER_PREFIXES) -> None:
    """Make these top-level loggers, and those that exist under them, report a handler's error instead of raising it.

    `logging` leaves that to each handler, and some do not do it, such as Django's `AdminEmailHandler`. The error would
    then surface between a job's end and the write of its result. The application's own loggers are not affected.
    """
    for prefix in prefixes:
        logging.getLogger(prefix)  # creates it, if its modules have not been imported yet
    for logger in _loggers_under(prefixes):
        vars(logger).setdefault("handle", functools.partial(_handle_or_report, logger))


def _handle_or_report(logger: logging.Logger, record: logging.LogRecord) -> None:
    try:
        type(logger).handle(logger, record)
    except Exception:  # noqa: BLE001 - a handler that calls `sys.exit` means it
        _report_handler_error(record)


# loguru's handler, among others, takes the first frame outside `logging` for the caller, and filters by its module.
_handle_or_report.__code__ = _handle_or_report.__code__.replace(co_filename=logging.getLogger.__code__.co_filename)


def _report_handler_error(record: logging.LogRecord) -> None:
    """Print the current exception and the record to stderr, as a well-behaved handler does."""
    with contextlib.suppress(Exception):  # stderr may be closed
        logging.Handler().handleError(record)


def _loggers_under(prefixes: Collection[str]) -> list[logging.Logger]:
    return [
        logger
        for name, logger in logging.root.manager.loggerDict.copy().items()
        if isinstance(logger, logging.Logger) and name.partition(".")[0] in prefixes
    ]


@functools.lru_cache(maxsize=1000)  # bounded, because the arguments may be lock names without number
def warn_once(log: logging.Logger, text: str, *args: Hashable, level: int = logging.WARNING) -> None:
    """Log a message unless this process has already logged it with the same arguments.

    This is for a mistake in the configuration. For a problem that comes and goes, use `election.retries.LogThrottle`.
    """
    log.log(level, text, *args, stacklevel=2)
