"""The RPC interface of a ring, called by `RemoteSpace`. Method names are part of the wire protocol."""

import secrets
import threading
from typing import Any

from discovery.errors import RequestCanceled, RequestExpired
from discovery.remote.proxy import Proxy
from discovery.remote.serving.deferred import Pending, Stream
from discovery.tuples.entry import Entry, RemoteRenewer
from discovery.tuples.requests import BatchRequest, EventStream, Holding, Request, TupleEventKind
from discovery.tuples.space import TupleSpace
from discovery.tuples.template import Fields, Stored

__all__ = ["RingEndpoint", "plain"]

MAX_EVENTS = 10_000
"""Maximum backlog per listener, whatever limit it requests."""

_PRUNE_INTERVAL_WRITES = 64
"""Minimum number of writes between scans for dead entries."""

_TOLERATED_DEAD_ENTRIES = 64
"""A scan is skipped unless the dead entries outnumber the space's tuples by more than this."""


class RingEndpoint:
    """Exposes a tuple space to remote clients, through these methods only."""

    def __init__(self, space: TupleSpace, identity: str) -> None:
        self._space = space
        self._identity = identity
        # Entry numbers start at a random offset, so that a number from an earlier ring on this port cannot renew or
        # cancel another client's tuple.
        self._offset = secrets.randbits(48)
        self._entries: dict[int, Entry] = {}
        self._lock = threading.Lock()
        self._writes_until_prune = _PRUNE_INTERVAL_WRITES

    def identity(self) -> str:
        """Return the ring's unique ID, which is the same at all of its addresses."""
        return self._identity

    def write(self, fields: Fields, expires: Any) -> int:
        """Write a tuple. Return its number for `entry`."""
        entry = self._space.write(fields, _local_expiry(expires))
        self._remember(entry)
        return self._offset + entry.number

    def write_all(self, tuples: list[Fields], expires: float | None) -> list[int]:
        """Write all tuples, or none."""
        entries = self._space.write_all(tuples, expires)
        self._remember(*entries)
        return [self._offset + entry.number for entry in entries]

    def reading(self, template: Fields, timeout: float | None) -> "_PendingTuple":
        return _PendingTuple(self._space.reading(template, timeout))

    def taking(self, template: Fields, timeout: float | None) -> "_PendingTuple":
        return _PendingTuple(self._space.taking(template, timeout))

    def taking_all(self, template: Fields, limit: int | None) -> "_PendingBatch":
        return _PendingBatch(self._space.taking_all(template, limit))

    def read_all(self, template: Fields, after: int, limit: int) -> list[Any]:
        """Return up to `limit` tuples, and the `after` cursor of the next page (None after the last page).

        A `limit` of 0 skips one tuple.
        """
        if not limit:
            _, cursor = self._space.read_page(template, after, 1)
            return [[], cursor]
        page, cursor = self._space.read_page(template, after, limit)
        tuples = [plain(stored) for stored in page]
        return [tuples, cursor]

    def notify(
        self, kind: TupleEventKind | None, template: Fields, expires: float | None, limit: int
    ) -> "_EventBatches":
        return _EventBatches(self._space.notify(kind, template, expires, limit=min(limit, MAX_EVENTS)))

    def entry(self, number: int, what: str, expires: Any) -> bool:
        """Call `alive`, `renew` or `cancel` of an entry, and return its result; False if the entry is gone."""
        if what not in ("alive", "renew", "cancel"):
            raise ValueError(f"Unsupported entry operation {what!r}. Supported: alive, renew, cancel")
        entry = self._entries.get(number)
        if entry is None:
            return False
        if what == "alive":
            return entry.alive
        if what == "renew":
            return entry.renew(_local_expiry(expires))
        return entry.cancel()

    def _remember(self, *entries: Entry) -> None:
        """Record entries for `entry`, and periodically prune dead ones."""
        with self._lock:
            for entry in entries:
                self._entries[self._offset + entry.number] = entry
            self._writes_until_prune -= len(entries)
            if self._writes_until_prune <= 0:
                self._writes_until_prune = _PRUNE_INTERVAL_WRITES
                if len(self._entries) > 2 * len(self._space) + _TOLERATED_DEAD_ENTRIES:
                    # Not `alive`: a tuple that is held beyond its expiry can still be renewed when it is put back.
                    self._entries = {number: old for number, old in self._entries.items() if old.listed}


class _PendingRequest(Pending):
    """Adapts a request to `Pending`, so that its tuples are put back if the client dies."""

    def __init__(self, request: Holding) -> None:
        self._request = request

    def wait(self) -> Any:
        return plain(self._request.result())

    def cancel(self) -> None:
        self._request.cancel()

    def confirm(self) -> None:
        self._request.confirm()

    def put_back(self) -> None:
        self._request.cancel()


class _PendingTuple(_PendingRequest):
    """A request for one tuple, which may have to wait. Only a take holds the tuple."""

    def __init__(self, request: Request) -> None:
        super().__init__(request)
        self.held = request.takes
        self.ready = request.state != "waiting"


class _PendingBatch(_PendingRequest):
    """A batch of tuples that a client takes. An empty one needs no confirmation."""

    ready = True

    def __init__(self, batch: BatchRequest) -> None:
        super().__init__(batch)
        self.held = bool(batch.items)

    def wait(self) -> Any:
        return [plain(stored) for stored in self._request.result()]


class _EventBatches(Stream):
    """Adapts an `EventStream` to `Stream`."""

    def __init__(self, stream: EventStream) -> None:
        self._stream = stream

    def next_batch(self) -> list[Any] | None:
        """Wait for one event, and return it with all that are already queued. Return None after the last event."""
        batch = []
        try:
            batch.append(self._stream.get())
            while batch[-1].kind != "close":
                batch.append(self._stream.get(0))
        except RequestExpired:
            pass  # there are no more now
        except RequestCanceled:
            return None
        # A `close` event has None instead of a tuple, and `and` passes that on unchanged.
        return [[event.kind, event.tuple and plain(event.tuple), event.missed] for event in batch]

    def cancel(self) -> None:
        self._stream.cancel()


def _local_expiry(expires: Any) -> Any:
    """Convert a client's `expires` argument for the space."""
    if isinstance(expires, Proxy):
        return RemoteRenewer(expires)
    return expires


def plain(stored: Stored) -> Stored:
    """Convert a named tuple to a plain one, because the peer may not know its class."""
    return tuple(stored) if isinstance(stored, tuple) else stored
