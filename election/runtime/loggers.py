"""Our loggers, in a program that has configured logging.

`logging.config.dictConfig` and `fileConfig` disable all loggers that exist already, unless told otherwise. Ours
exist by then, since a program imports us first. So it would hear neither of a leader, nor of an error in its own work.
"""

import logging

LOGGER_PREFIXES = {"politics", "election", "discovery"}
"""The first words of the names of our loggers."""

_other = logging.getLogger("a logger that no program names")
"""If this one is disabled, all were. If it is not, the program has disabled the others by name."""


def enable_loggers() -> None:
    """Enable our loggers again if the program has disabled all that existed, and none of ours by name."""
    if not _other.disabled:
        return
    for name, logger in [*logging.root.manager.loggerDict.items()]:
        if isinstance(logger, logging.Logger) and name.partition(".")[0] in LOGGER_PREFIXES:
            logger.disabled = False
    _other.disabled = False
