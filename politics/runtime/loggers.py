"""Creates the loggers of this package, whose records an application can select in loguru with `filter="politics"`.

loguru attributes a record to the nearest frame outside `logging`. Without the frame that this module adds, that would
be the guard in `election`.
"""

import functools
import logging
from collections.abc import Collection

from election.runtime import loggers


def guarded_logger(name: str) -> logging.Logger:
    """Return the logger `name`, which reports an error in a filter or handler instead of raising it."""
    logger = loggers.guarded_logger(name)
    vars(logger)["callHandlers"] = functools.partial(_call_handlers, logger)
    return logger


def attribute_records_to_politics(prefixes: Collection[str] = loggers.LOGGER_PREFIXES) -> None:
    """Attribute the records of these top-level loggers, and of those that exist under them, to this package."""
    for name in (*prefixes, *(logger.name for logger in loggers.loggers_under(prefixes))):
        guarded_logger(name)


def _call_handlers(logger: logging.Logger, record: logging.LogRecord) -> None:
    type(logger).callHandlers(logger, record)
