"""Base class for PostgreSQL and MySQL: one session at a time, and tracking of the generation in each response."""

import abc
import contextlib
import threading
from collections.abc import Iterable, Iterator
from typing import Any, Generic, Protocol, TypeVar

from election.clock import SystemClock
from election.errors import StoreUnavailable
from election.register import BatchRegister
from election.runtime.forks import fork_detector
from election.stores.idle_connection import LastUse, is_readable

Version = tuple[str, bytes]
"""(generation, row version). Row versions are random, so they never repeat."""


class _Session(Protocol):
    def fileno(self) -> int: ...

    def close(self) -> None: ...


S = TypeVar("S", bound=_Session)


class SessionRegister(BatchRegister, Generic[S]):
    """A register with one session, connected to the first usable endpoint."""

    def __init__(self) -> None:
        self._init_process_state()

    def _init_process_state(self) -> None:
        self._forked = fork_detector()
        self._lock = threading.Lock()
        self._session: S | None = None
        self._last_use = LastUse()
        self._clock = SystemClock()
        self._generation_seen: tuple[str | None, float] = (None, 0.0)
        self._stale = False

    @abc.abstractmethod
    def _endpoints(self) -> Iterable[Any]:
        """Return the arguments for `_connect`, in the order to try them."""

    @abc.abstractmethod
    def _connect(self, endpoint: Any) -> S:
        """Return a new session."""

    @abc.abstractmethod
    def _validate(self, session: S, endpoint: Any) -> None:
        """Create the table if it is missing. Raise `StoreUnavailable` if the server is unsuitable."""

    @abc.abstractmethod
    def _current_generation(self) -> str:
        """Query, record and return the current generation, which is "" if there is no table."""

    @contextlib.contextmanager
    def _use(self) -> Iterator[S]:
        if self._forked():
            self._init_process_state()  # leave the parent's connection open
        with self._lock:
            try:
                # A new generation may mean a different server or table, so reconnect to validate it.
                if self._last_use.must_reconnect(self._is_readable) or self._stale:
                    self._close()
                self._session = self._session or self._open()
                yield self._session
            except BaseException:
                # Includes Ctrl-C: a response still in flight must not be mistaken for the next one.
                self._close()
                raise

    def _is_readable(self) -> bool:
        return self._session is not None and is_readable(self._session)

    def _open(self) -> S:
        """Return a new session with the first endpoint that passes `_validate`."""
        errors = list[StoreUnavailable]()
        for endpoint in self._endpoints():
            try:
                session = self._connect(endpoint)
                try:
                    self._validate(session, endpoint)
                except BaseException:
                    session.close()
                    raise
                return session
            except StoreUnavailable as exc:
                errors.append(exc)
        text = "; ".join(dict.fromkeys(map(str, errors)))
        raise StoreUnavailable(text, permanent=all(error.permanent for error in errors)) from errors[-1]

    def _close(self) -> None:
        session, self._session, self._stale = self._session, None, False
        if session is not None:
            session.close()

    def _record_generation(self, generation: str, version: bytes) -> Version:
        """Record `generation` as current, and return the full version of a row just read or written in it."""
        if generation != self._generation_seen[0]:
            self._stale = self._generation_seen[0] is not None
            self._generation_seen = generation, self._clock.now()
        return generation, version

    def generation(self, version: Version) -> str:
        """Return the generation in which the version was read or written."""
        return version[0]

    def remembers(self, seconds: float) -> bool:
        """Return whether this process has seen the current generation for longer than `seconds`."""
        return self._current_generation() != "" and self._clock.now() - self._generation_seen[1] > seconds

    def close(self) -> None:
        """Close the session, if this process opened it."""
        if not self._forked():
            with self._lock:
                self._close()
