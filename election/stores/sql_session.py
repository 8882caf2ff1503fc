"""What the adapters of SQL databases share: one session at a time, and the generation that each answer names."""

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
"""The generation, and the version of the row. That is random, so none is used twice."""


class _Session(Protocol):
    def fileno(self) -> int: ...

    def close(self) -> None: ...


S = TypeVar("S", bound=_Session)


class SessionRegister(BatchRegister, Generic[S]):
    """A register with one session, with the first of several places that can be used."""

    def __init__(self) -> None:
        self._begin()

    def _begin(self) -> None:
        self._forked = fork_detector()
        self._lock = threading.Lock()
        self._session: S | None = None
        self._last_use = LastUse()
        self._clock = SystemClock()
        self._seen: tuple[str | None, float] = (None, 0.0)
        self._stale = False

    @abc.abstractmethod
    def _places(self) -> Iterable[Any]:
        """Return what `_connect` may be given, in the order in which it is tried."""

    @abc.abstractmethod
    def _connect(self, place: Any) -> S:
        """Return a new session."""

    @abc.abstractmethod
    def _check(self, session: S, place: Any) -> None:
        """Make the table if it is missing. Refuse a server that cannot be used.

        Raises:
            StoreUnavailable: the message says why the server cannot be used.
        """

    @abc.abstractmethod
    def _look(self) -> str:
        """Ask for the present generation, tell `_found` of it, and return it. It is empty if there is no table."""

    @contextlib.contextmanager
    def _use(self) -> Iterator[S]:
        if self._forked():
            self._begin()  # the connection of our parent stays open
        with self._lock:
            try:
                # If another generation has begun, it may be of a server or a table that `_check` refuses.
                if self._last_use.is_over(self._has_news) or self._stale:
                    self._close()
                self._session = self._session or self._open()
                yield self._session
            except BaseException:
                # Also after Ctrl-C: an answer that is still on its way must not be taken for the next one.
                self._close()
                raise

    def _has_news(self) -> bool:
        return self._session is not None and is_readable(self._session)

    def _open(self) -> S:
        """Return a new session with the first place that `_check` accepts."""
        troubles = list[StoreUnavailable]()
        for place in self._places():
            try:
                session = self._connect(place)
                try:
                    self._check(session, place)
                except BaseException:
                    session.close()
                    raise
                return session
            except StoreUnavailable as exc:
                troubles.append(exc)
        text = "; ".join(dict.fromkeys(map(str, troubles)))
        raise StoreUnavailable(text, permanent=all(trouble.permanent for trouble in troubles)) from troubles[-1]

    def _close(self) -> None:
        session, self._session, self._stale = self._session, None, False
        if session is not None:
            session.close()

    def _found(self, generation: str, version: bytes) -> Version:
        """Return the version of a row that was just read or written in `generation`."""
        if generation != self._seen[0]:
            self._stale = self._seen[0] is not None
            self._seen = generation, self._clock.now()
        return generation, version

    def generation(self, version: Version) -> str:
        """Return the generation in which the version was read or written."""
        return version[0]

    def remembers(self, seconds: float) -> bool:
        """Return whether this process has seen the present generation for that long."""
        return self._look() != "" and self._clock.now() - self._seen[1] > seconds

    def close(self) -> None:
        """Close the session, if this process opened it."""
        if not self._forked():
            with self._lock:
                self._close()
