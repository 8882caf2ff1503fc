"""Makes sure that this library's warnings reach the application's log, and do not flood it."""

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
