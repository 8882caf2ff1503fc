"""Logs the exceptions that served methods raise, for a provider that asks for them."""

import contextlib
import logging
from concurrent.futures import CancelledError

_LOGGER_NAME = "discovery.method_errors"
"""Only the application creates this logger. If we did, a loop that sets a level on every logger would turn it on."""


def log_method_error(error: BaseException, served_class: type, name: str, peer: str) -> None:
    """Log what the method `name` has raised for the client at `peer`, if the logger has a level of its own.

    An inherited level is not enough, because many exceptions are normal answers and some hold secrets.
    """
    log = logging.root.manager.loggerDict.get(_LOGGER_NAME)
    if not isinstance(log, logging.Logger) or log.level == logging.NOTSET:
        return
    if isinstance(error, CancelledError):  # the client has stopped reading an async generator
        return
    if served_class.__module__.startswith("discovery."):  # a lender's errors, say, are part of its protocol
        return
    with contextlib.suppress(Exception):  # the client must get the method's error, not a log handler's
        log.error("%s failed in a call from %s", f"{served_class.__name__}.{name}", peer, exc_info=error)
