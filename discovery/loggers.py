"""Creates the loggers of this package, whose records an application can select in loguru with `filter="discovery"`.

loguru attributes a record to the nearest frame outside `logging`. Without the frame that this module adds, that would
be the guard in `election`.
"""

import functools
import logging

from election.runtime import loggers


def guarded_logger(name: str) -> logging.Logger:
    """Return the logger `name`, which reports an error in a filter or handler instead of raising it."""
    logger = loggers.guarded_logger(name)
    vars(logger).setdefault("callHandlers", functools.partial(_call_handlers, logger))  # a worker may have set its own
    return logger


def _call_handlers(logger: logging.Logger, record: logging.LogRecord) -> None:
    type(logger).callHandlers(logger, record)
