"""Logs the exceptions that served methods raise, for a provider that asks for them."""

import contextlib
import logging
from concurrent.futures import CancelledError
from typing import NamedTuple

_LOGGER_NAME = "discovery.method_errors"
"""Only the application creates this logger. If we did, a loop that sets a level on every logger would turn it on."""


class MethodCall(NamedTuple):
    """A call of the method `name` by the client at the address `peer`."""

    served_class: type
    name: str
    peer: str

    def log_error(self, error: BaseException) -> None:
        """Log the method's exception, if the logger has a level of its own.

        An inherited level is not enough, because many exceptions are normal answers and some hold secrets.
        """
        log = logging.root.manager.loggerDict.get(_LOGGER_NAME)
        if not isinstance(log, logging.Logger) or log.level == logging.NOTSET:
            return
        if isinstance(error, CancelledError):  # the client has stopped reading an async generator
            return
        if self.served_class.__module__.startswith("discovery."):  # a lender's errors, say, are part of its protocol
            return
        method = f"{self.served_class.__name__}.{self.name}"
        with contextlib.suppress(Exception):  # the client must get the method's error, not a log handler's
            log.error("%s failed in a call from %s", method, self.peer, exc_info=error)
