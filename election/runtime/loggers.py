"""Re-enables this library's loggers after the application has configured logging.

By default, `logging.config.dictConfig` and `fileConfig` disable every existing logger. Ours already exist by then, so
the application would miss leader changes and errors in its own jobs.
"""

import logging

LOGGER_PREFIXES = {"politics", "election", "discovery"}
"""The top-level names of this library's loggers."""

_canary = logging.getLogger("a logger that no program names")
"""A canary: if it is disabled, all existing loggers were, as opposed to ours being disabled by name."""


def enable_loggers() -> None:
    """Re-enable this library's loggers if they were disabled wholesale."""
    if not _canary.disabled:
        return
    for name, logger in [*logging.root.manager.loggerDict.items()]:
        if isinstance(logger, logging.Logger) and name.partition(".")[0] in LOGGER_PREFIXES:
            logger.disabled = False
    _canary.disabled = False
