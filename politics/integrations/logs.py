"""One log of many machines: a `logging.Handler` that sends what is logged to a process that writes it, with tracebacks.

    Registry("logs").register("log", LogCollector(logging.FileHandler("all.log")))   # in one process
    logging.getLogger().addHandler(RemoteLogHandler())                               # in all others

A thread sends the lines. So the program never waits for the log, and goes on when the log is away.
"""

import atexit
import contextlib
import logging
import socket
import sys
import threading
from collections.abc import Iterator, Sequence
from multiprocessing.util import Finalize
from queue import Full, Queue
from typing import Any, TypedDict, Unpack

from discovery import DiscoveryError, Registry
from discovery.remote import TLS
from election.clock import SystemClock
from election.register import Register
from election.retries import LogThrottle, retry_forever
from election.runtime.forks import fork_detector

__all__ = ["LogCollector", "LogNetwork", "RemoteLogHandler"]

log = logging.getLogger("politics")

FORM = "%(asctime)s %(host)s %(process)d %(levelname)s %(name)s: %(message)s"
LONGEST = 100_000
"""The most characters of a text that travels."""
MOST = 20
"""Records that travel together. With the longest texts they still fit into one message."""
PATIENCE = 2.0
"""Seconds without the log until we say so."""
GRACE = 3.0
"""Seconds that the last lines may take when the program ends. If the log is away, `PATIENCE` is enough."""

PLAIN = logging.Formatter()
"""Makes a text of a message with its arguments, its traceback and its stack."""

Record = dict[str, Any]


class LogNetwork(TypedDict, total=False):
    """Where the log is looked for: these arguments of `discovery.Registry`."""

    interfaces: Sequence[str] | None
    store: str | Register | None
    ring: str | None
    secret: str | bytes
    tls: TLS | None


class LogCollector:
    """Writes what all processes log to `handler`. Register it as a service, by default with the name `log`.

    The records have the attributes that they had where they were logged, and `host`. The text of an exception is a part
    of their message. A handler without a formatter gets one that shows the host.
    """

    def __init__(self, handler: logging.Handler) -> None:
        self._handler = handler
        if handler.formatter is None:
            handler.setFormatter(logging.Formatter(FORM))

    def write(self, records: Sequence[Record]) -> None:
        """Write records of another process. Only `RemoteLogHandler` calls this."""
        for attributes in records:
            record = logging.makeLogRecord(attributes)
            try:
                if record.levelno >= self._handler.level:
                    self._handler.handle(record)
            except Exception:  # noqa: BLE001 - the sender would try again for ever
                self._handler.handleError(record)


class RemoteLogHandler(logging.Handler):
    """Sends what is logged to the `LogCollector` that is registered as `service`.

    Logging never waits for the network. While the log is away, records wait, and are sent when it is back. If more than
    `capacity` wait, new ones are dropped, and the log says how many. When the program ends, the last lines get up to
    three seconds, but none if the log is known to be away. If a connection breaks, some lines may arrive twice. The
    formatter of the collector counts, and not that of this handler.

    Args:
        service: the name under which the `LogCollector` is registered.
        capacity: how many records may wait.
        network: `interfaces`, `store`, `ring`, `secret` and `tls`, as for the `Registry` of the collector.

    Raises:
        BadAddress, BadStoreURL, TypeError: the network cannot be as given.
    """

    def __init__(self, service: str = "log", *, capacity: int = 10_000, **network: Unpack[LogNetwork]) -> None:
        self._service, self._capacity, self._network = service, capacity, network
        super().__init__()
        self._queue = self._begin()
        atexit.register(self.close)

    def _begin(self) -> Queue[Record | None]:
        """Let a thread send what is put into the returned queue."""
        self._registry, self._forked = Registry(**self._network), fork_detector()
        self._ready, self._stop, self._ends = threading.Event(), threading.Event(), False
        self._trouble, self._dropped = LogThrottle(log, SystemClock()), 0
        queue = Queue[Record | None](self._capacity)
        self._thread = threading.Thread(target=self._run, args=(queue,), name="politics-log", daemon=True)
        self._thread.start()
        self._ready.wait(PATIENCE)  # a program that ends cannot start the threads of the registry any more
        return queue

    def emit(self, record: logging.LogRecord) -> None:
        """Let a record wait for the thread, if there is room."""
        try:
            attributes = _plain(record)
            if self._forked():
                self._queue = self._begin()
                Finalize(None, self.close, exitpriority=0)  # the children of `multiprocessing` do not run `atexit`
            self._queue.put_nowait(attributes)
        except Full:
            self._dropped += 1
        except Exception:  # noqa: BLE001 - what is wrong with a message must not harm the program
            self.handleError(record)

    def close(self) -> None:
        """Send what waits, if the log is there, and stop."""
        atexit.unregister(self.close)
        if not self._ends and not self._forked():
            self._ends = True
            if self._trouble.problem:
                self._stop.set()
            with contextlib.suppress(Full):
                self._queue.put(None, timeout=GRACE)
            self._thread.join(GRACE)
            if self._dropped or self._thread.is_alive():
                print(f"the last lines did not reach the log {self._service!r}", file=sys.stderr)
            self._stop.set()
            self._registry.close()
        super().close()

    # What follows is called on the thread.

    def _run(self, queue: Queue[Record | None]) -> None:
        attempts = retry_forever(self._stop, longest=10.0, failed=self._tell)
        with contextlib.suppress(DiscoveryError):  # `find` raises it again
            self._registry.start()
        self._ready.set()
        for batch in _batches(queue):
            attempts(self._send, batch)

    def _send(self, batch: list[Record]) -> None:
        if self._stop.is_set():
            self._dropped += len(batch)
            return
        self._registry.find(self._service, timeout=PATIENCE).write(batch)
        if self._trouble.clear():
            log.warning("the log %r is there again", self._service)
        if self._dropped and self._queue.empty():
            dropped, self._dropped = self._dropped, 0
            log.warning("lines that the log %r lacks, since too many waited: %d", self._service, dropped)

    def _tell(self, error: BaseException, _attempt: int) -> None:
        if self._ends:
            self._stop.set()
        elif self._trouble.due("away"):
            log.warning("what is logged waits for the log %r: %s", self._service, error)


def _plain(record: logging.LogRecord) -> Record:
    """Return the attributes of a record as values that can travel and be written."""
    text = {"msg": PLAIN.format(record), "host": socket.gethostname()}
    rest = dict.fromkeys(("args", "exc_info", "exc_text", "stack_info"))  # which are in the text
    return {
        name: value
        if value is None or isinstance(value, int | float)
        else str(value)[:LONGEST].encode(errors="backslashreplace").decode()
        for name, value in (vars(record) | rest | text).items()
    }


def _batches(queue: Queue[Record | None]) -> Iterator[list[Record]]:
    """Yield what is in the queue, in parts, until there is a None."""
    record: Record | None = {}
    while record is not None:
        batch, record = list[Record](), queue.get()
        while record is not None:
            batch.append(record)
            if len(batch) == MOST or queue.empty():
                break
            record = queue.get()
        if batch:
            yield batch
