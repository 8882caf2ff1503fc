"""What the adapters of etcd and ZooKeeper share: one store of several servers, and a connection to one of them.

When that one fails, the next one is asked.
"""

import abc
import ssl
import threading
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from typing import Any, Generic, Protocol, TypeVar
from urllib.parse import SplitResult, unquote

from election.errors import StoreUnavailable
from election.register import BatchRegister
from election.runtime.forks import fork_detector
from election.stores.notifications import HintListener, HintStream, Watching
from election.stores.urls import address, pop_files, pop_timeout


@dataclass(frozen=True)
class EnsembleSettings:
    """Where the servers are, the folder of our cells there, and how to connect.

    Each answer may take `timeout` seconds. `ca`, `cert` and `key` are files for TLS.
    """

    endpoints: Sequence[tuple[str, int]] = ()
    prefix: str = "politics"
    timeout: float = 1.0
    user: str = ""
    password: str = field(default="", repr=False)
    tls: bool = False
    ca: str | None = None
    cert: str | None = None
    key: str | None = None


def settings_of(parts: SplitResult, options: dict[str, str], default_port: int) -> EnsembleSettings:
    """Return the settings in `//[user:password@]host[:port][,host[:port]…][/prefix]`, and in `options`.

    The options that it knows are removed from `options`.

    Raises:
        ValueError: an address or an option makes no sense; the message names it.
    """
    timeout = pop_timeout(options, 1)
    who, _, hosts = parts.netloc.rpartition("@")
    user, _, password = who.partition(":")
    endpoints = [address(part, default_port) for part in hosts.split(",")]
    prefix = unquote(parts.path).strip("/") or "politics"
    files = pop_files(options)
    tls = any(files.values())
    return EnsembleSettings(endpoints, prefix, timeout, unquote(user), unquote(password), tls, **files)


def is_untrusted(exc: BaseException | None) -> bool:
    """Return whether an error was caused by a certificate that is not accepted. That will not change by itself."""
    while exc is not None and not isinstance(exc, ssl.SSLCertVerificationError):
        exc = exc.__context__
    return exc is not None


class _Connection(Protocol):
    def close(self) -> None: ...


C = TypeVar("C", bound=_Connection)


class EnsembleRegister(BatchRegister, Generic[C]):
    """A register with one connection, to one of several servers. Versions are tuples that begin with the generation."""

    def __init__(self, settings: EnsembleSettings) -> None:
        self.settings, self.endpoints = settings, settings.endpoints
        self._turn = 0
        self._seen: dict[str, float] = {}
        self._listener = HintListener(self._stream)
        self._begin()

    def _begin(self) -> None:
        self._forked = fork_detector()
        self._lock = threading.Lock()
        self._connection: C | None = None

    @abc.abstractmethod
    def _new(self, host: str, port: int) -> C:
        """Return a connection to this server. It is not open yet."""

    @abc.abstractmethod
    def _prepare(self, connection: C) -> None:
        """Connect and find the generation. Begin another one if the servers may have gone back to an earlier state."""

    @abc.abstractmethod
    def _stream(self) -> HintStream:
        """Return what tells of changes, on a connection that is open."""

    def _next(self) -> C:
        """Return a connection to the server whose turn it is. It is not open yet."""
        return self._new(*self.endpoints[self._turn % len(self.endpoints)])

    def _connect(self) -> C:
        """Return an open connection to the first server that answers, after `_prepare`."""
        lasts = True
        for remaining in reversed(range(len(self.endpoints))):
            connection = self._next()
            try:
                self._prepare(connection)
            except BaseException as exc:
                connection.close()
                self._turn += 1
                if not isinstance(exc, StoreUnavailable):
                    raise
                lasts = lasts and exc.permanent
                if not remaining:  # waiting is of use if it is for any of them
                    raise StoreUnavailable(str(exc), permanent=lasts) from exc
            else:  # only now: if Ctrl-C came earlier, `_connection` would be a closed one
                self._connection = connection
                return connection
        raise AssertionError("there is no endpoint")

    def _drop(self) -> None:
        connection, self._connection = self._connection, None
        if connection is not None:
            connection.close()

    def generation(self, version: Any) -> str:
        """Return the generation's random name."""
        return str(version[0])

    def watch(self, name: str, news: Callable[[], object]) -> Watching:
        """Have `news` called when the cell changes."""
        if self._forked():
            self._begin()  # here, since the thread that listens may need a connection while we make one
        return self._listener.watch(name, news)

    def close(self) -> None:
        """Close the connections, if this process opened them."""
        self._listener.close()
        if not self._forked():
            with self._lock:
                self._drop()
