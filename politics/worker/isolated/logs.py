"""Sends the log records of a run to the worker's handlers, wherever the application has set those up.

Only the handlers are called in the worker. What hooks into the loggers, such as Sentry, sees a record once: in the run.
"""

import contextlib
import fcntl
import logging
import pickle
import socket
import threading
from typing import Any, NamedTuple

from election.runtime.forks import ProcessLocal
from politics.runtime.inside_run import REIMPORTED_MAIN
from politics.worker.isolated.errors import PackedError, portable


class LoggerSettings(NamedTuple):
    """How one logger is set up in the worker."""

    name: str
    level: int
    propagate: bool
    has_handlers: bool


# In the worker.


def describe_loggers() -> list[LoggerSettings]:
    """Return the settings of the loggers that have been set up."""
    settings = []
    for logger in (logging.root, *logging.root.manager.loggerDict.copy().values()):
        if not isinstance(logger, logging.Logger):
            continue
        has_handlers = any(not isinstance(handler, logging.NullHandler) for handler in logger.handlers)
        if has_handlers or logger.level or not logger.propagate:
            settings.append(LoggerSettings(logger.name, logger.level, logger.propagate, has_handlers))
    return settings


def receive_records(connection: socket.socket) -> None:
    """Handle a run's records until the connection ends."""
    with contextlib.suppress(OSError), connection.makefile("rb") as stream:
        while stream.peek(1):
            # A killed process may leave half a record. The run must not block on that, or on a broken handler.
            with contextlib.suppress(Exception):
                _handle(*pickle.loads(pickle.load(stream)))


def _handle(logger: str, fields: dict[str, Any], packed: PackedError | None) -> None:
    record = logging.makeLogRecord(fields)
    record.name = record.name.replace(REIMPORTED_MAIN, "__main__")
    if packed:
        error = packed.unpack()
        record.exc_info = (type(error), error, error.__traceback__)
    for handler in logging.getLogger(logger).handlers:
        if record.levelno >= handler.level:
            handler.handle(record)


# In the run.


def forward_records(loggers: list[LoggerSettings], connection: socket.socket, lock_file: int) -> None:
    """Set up the loggers as in the worker, with a stand-in for each one's handlers."""
    for settings in loggers:
        logger = logging.getLogger(settings.name.replace("__main__", REIMPORTED_MAIN))
        logger.setLevel(settings.level)
        logger.propagate = settings.propagate
        if settings.has_handlers:
            logger.handlers = [_Forwarder(settings.name, connection, lock_file)]


class _Forwarder(logging.Handler):
    """Sends records to the handlers of one logger in the worker. The job's forks take turns by locking `lock_file`."""

    def __init__(self, logger: str, connection: socket.socket, lock_file: int) -> None:
        super().__init__()
        self._logger = logger
        self._connection = connection
        self._lock_file = lock_file

    def emit(self, record: logging.LogRecord) -> None:
        try:
            message = pickle.dumps(self._encode(record))  # framed, so that the worker can skip what it cannot load
            with _sending.get():
                fcntl.lockf(self._lock_file, fcntl.LOCK_EX)
                try:
                    self._connection.sendall(message)
                finally:
                    fcntl.lockf(self._lock_file, fcntl.LOCK_UN)
        except Exception:  # noqa: BLE001
            self.handleError(record)

    def _encode(self, record: logging.LogRecord) -> bytes:
        fields = vars(record) | {"msg": record.getMessage(), "args": (), "exc_info": None}
        if isinstance(record.msg, dict):  # for structured logging
            fields["msg"] = {key: portable(value) for key, value in record.msg.items()}
        error = None
        if record.exc_info and record.exc_info[1] is not None:
            error = PackedError(record.exc_info[1])
        return pickle.dumps((self._logger, {name: portable(value) for name, value in fields.items()}, error))


_sending = ProcessLocal(threading.RLock)
