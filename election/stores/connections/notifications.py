"""Change notifications (hints). One thread per register reads a single stream and dispatches to all watches."""

import _socket
import contextlib
import socket
import threading
from collections.abc import Callable, Collection, Iterable, Iterator
from typing import Protocol

from election.clock import SystemClock
from election.errors import StoreUnavailable
from election.retries import backoff
from election.runtime.forks import ProcessLocal, fork_detector
from election.runtime.loggers import guarded_logger
from election.runtime.randomness import own_random
from election.runtime.signals import suppress_failure

FIRST_RETRY_SECONDS = 0.1
"""The longest reconnect delay after the first failure."""
MAX_RETRY_SECONDS = 30.0
"""The longest reconnect delay after many failures."""
STABLE_SECONDS = 1.0
"""How long a stream must last to reset the backoff. A server may accept a subscription and then end it immediately."""
LINGER_SECONDS = 2.0
"""The least time that a stream outlasts its watches. The winner of a contended lease often waits for it again soon."""

log = guarded_logger(__name__)


class HintStream(Protocol):
    """A connection that yields the names of changed cells, or None if any cell may have changed.

    The first item signals that the connection is up.
    """

    def __iter__(self) -> Iterator[Collection[str] | None]: ...

    def want(self, name: str) -> None:
        """Subscribe to `name`. A no-op for streams that yield all names. Thread-safe."""
        return

    def forget(self, name: str) -> None:
        """Unsubscribe from `name`, if the stream supports that. Thread-safe."""
        return

    def close(self) -> None:
        """End the iteration. Thread-safe."""
        ...


def shut_down(sock: socket.socket, how: int) -> None:
    """Shut down a stream's socket, to wake the thread that reads it. The socket may have been closed already."""
    with suppress_failure(OSError):
        if isinstance(sock, _socket.socket):  # unlike `socket.socket`, this class is never monkey-patched
            _socket.socket.shutdown(sock, how)  # bypasses TLS, which the reading thread is using
        else:  # a green socket, which wraps the real one
            sock.shutdown(how)


class _ListenerState:
    def __init__(self) -> None:
        self.lock = threading.Lock()
        self.listener: _ListenerThread | None = None


class HintListener:
    """Dispatches a stream's notifications from a thread that runs while there are watches, and briefly afterwards.

    Args:
        connect: Called on that thread. Must return a stream or raise `StoreUnavailable` within seconds.
    """

    def __init__(self, connect: Callable[[], HintStream]) -> None:
        self._connect = connect
        self._state = ProcessLocal(_ListenerState)

    def watch(self, name: str, news: Callable[[], object]) -> "CellWatch":
        """Call `news` when the cell may have changed. Starts the thread if needed."""
        state = self._state.get()
        with state.lock:
            if state.listener and not state.listener.stop.is_set():
                watch = CellWatch(state.listener, name, news)
                if not state.listener.stop.is_set():  # it may have ended for want of watches just before this one
                    return watch
            state.listener = _ListenerThread(self._connect)
            # Register the watch first, so that it is notified when the stream comes up.
            watch = CellWatch(state.listener, name, news)
            try:
                threading.Thread(target=state.listener.listen, name="store hints", daemon=True).start()
            except RuntimeError as exc:  # out of threads, or the interpreter is exiting; polling still works
                log.debug("change notifications are unavailable: %s", exc)
                state.listener = None
            return watch

    def is_closed(self) -> bool:
        """Return whether there has been no `watch` since the last `close`."""
        return self._state.get().listener is None

    def close(self) -> None:
        """Stop the thread, if this process started it. No watch is live afterwards."""
        state = self._state.peek()
        if state:
            with state.lock:
                listener = state.listener
                state.listener = None
            if listener:
                listener.end()


class CellWatch:
    """A subscription to one cell, as returned by `Register.watch`."""

    def __init__(self, listener: "_ListenerThread", name: str, news: Callable[[], object]) -> None:
        self.name = name
        self.news = news
        self._listener = listener
        self._closed = False
        listener.add(self)

    @property
    def live(self) -> bool:
        """Whether the stream is believed to be connected."""
        return self._listener.live and not self._closed and not self._listener.forked()

    def close(self) -> None:
        """Stop the notifications. Closing the last watch stops the thread a few seconds later."""
        self._closed = True
        if not self._listener.forked():
            self._listener.remove(self)


class _ListenerThread:
    """The state of one listener thread."""

    def __init__(self, connect: Callable[[], HintStream]) -> None:
        self.forked = fork_detector()
        self.stop = threading.Event()
        """Set permanently by `end`. A later watch gets a new `_ListenerThread`."""
        self.live = False
        """Whether the current stream has yielded its first item, and has not ended."""
        self._connect = connect
        self._is_lingering = False
        """Whether a thread is in `_linger`."""
        self._was_used = False
        """Whether a last watch was closed since that thread began to wait."""
        self._lock = threading.Lock()
        self._watches = dict[str, set[CellWatch]]()
        self._stream: HintStream | None = None
        """The current stream, through which other threads change subscriptions or end it. None while reconnecting."""

    def add(self, watch: CellWatch) -> None:
        with self._lock:
            watches = self._watches.setdefault(watch.name, set())
            watches.add(watch)
            if self._stream and len(watches) == 1:
                self._stream.want(watch.name)

    def remove(self, watch: CellWatch) -> None:
        with self._lock:
            watches = self._watches.get(watch.name, set())
            watches.discard(watch)
            if not watches and watch.name in self._watches:
                del self._watches[watch.name]
                if self._stream:
                    self._stream.forget(watch.name)
            if self._watches or self.stop.is_set():
                return
            self._was_used = True
            if self._is_lingering:
                return
            self._is_lingering = True
        try:
            threading.Thread(target=self._linger, name="store hints", daemon=True).start()
        except RuntimeError:  # out of threads, or the interpreter is exiting
            self._is_lingering = False
            self._end_if_unused()

    def _linger(self) -> None:
        """End the stream once it has had no watches for a whole wait."""
        while self._was_used:
            self._was_used = False
            self.stop.wait(LINGER_SECONDS)
        self._is_lingering = False
        self._end_if_unused()

    def _end_if_unused(self) -> None:
        with self._lock:
            if self._watches:
                return
            self.stop.set()
        self.end()

    def end(self) -> None:
        with self._lock:
            self.stop.set()
            stream = self._stream
            self.live = False
        if stream:
            stream.close()

    def listen(self) -> None:
        try:
            self._listen()
        finally:
            self.end()  # the next watch starts another thread

    def _listen(self) -> None:
        clock = SystemClock()
        failures = 0
        while not self.stop.is_set():
            # 1. Connect, and dispatch notifications until the stream ends.
            live_since: float | None = None
            try:
                stream = self._connect()
                with contextlib.closing(stream):
                    for names in self._subscribe(stream):
                        self.live = not self.stop.is_set()
                        if live_since is None:
                            live_since = clock.now()
                        self._notify(names)
            except StoreUnavailable as exc:
                log.debug("change notifications are unavailable: %s", exc)

            # 2. If the stream was live, notify every watch, so that its owner returns to the normal poll rate.
            self._stream = None
            self.live = False
            if live_since is not None:
                self._notify(None)

            # 3. Back off before reconnecting.
            stable = live_since is not None and clock.now() - live_since >= STABLE_SECONDS
            failures = 1 if stable else failures + 1
            delay = backoff(failures, own_random.random(), first=FIRST_RETRY_SECONDS, longest=MAX_RETRY_SECONDS)
            clock.wait(self.stop, delay)
            self._end_if_unused()  # without watches, a refused login must not be tried again

    def _subscribe(self, stream: HintStream) -> Iterable[Collection[str] | None]:
        """Subscribe a new stream to the watched names, and return its notifications.

        There are none if `end` was called while it connected, because then nothing would end the iteration.
        """
        with self._lock:
            self._stream = None if self.stop.is_set() else stream
            for name in self._watches:
                stream.want(name)
        return stream if self._stream else ()

    def _notify(self, names: Collection[str] | None) -> None:
        with self._lock:
            changed = self._watches if names is None else names
            watches = [watch for name in changed for watch in self._watches.get(name, ())]
        for watch in watches:
            watch.news()
