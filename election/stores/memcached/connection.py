"""A connection to a memcached, through the library pymemcache, and the lives of the server.

A server that restarts has lost all cells, and counts its CAS ids from 1 again. So an id of before may match a cell of
today. Usually nobody can be mistaken, since the connection is lost as well. But a proxy may keep it. So each version
names the *life* of the server in which it was read: the random identity that the server keeps under a key of its own.
Each question asks for the identity too.

- A cell was read in one life if the identity is the one that was known before the question was sent.
- A swap counts if the identity is the one that its version names, after it. If not, nobody knows what became of it: it
  may have landed on a record that its sender has never seen.
- Such a *stray* is not believed. Each swap writes a number for the life of its version beside the data, as the item's
  flags. A record with the number of another life is read as a vacant one that others have to wait out.

docs/proof.md says why that is enough. Released versions write no number. What they wrote is believed.

pymemcache has no method that writes and asks at once, and its `raw_command` loses all but the last part of an answer.
So cells go over the client's socket, and everything else through its methods.
"""

import contextlib
import functools
import math
import uuid
import zlib
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import replace
from itertools import takewhile
from typing import Any, NamedTuple

from pymemcache.exceptions import MemcacheError, MemcacheServerError

from election.errors import BadPolicy, BadRecord
from election.record import State, decode
from election.register import Cell, Swap, lease_names, store_identity
from election.stores.access import ServerAccess, StoreRefused
from election.stores.memcached import name_index
from election.stores.memcached.protocol import (
    EXPIRY,
    NO_CAS,
    CachedItem,
    Items,
    format_item_response,
    gets,
    items_in,
    key,
    swap,
    swapped_in,
)

IDENTITY_KEY = b"politics-identity"
MANY = 48
"""For how many cells to ask at once. The answer to a swap has the whole record."""
LARGE = 1 << 16  # with more bytes, malloc may need a system call each time


class ClosedAtStats(ConnectionError):
    """The server closed the connection in response to `stats`: it has just exited, or it is a proxy like twemproxy."""


class LifeVersion(NamedTuple):
    """The CAS id of an item, and the life of the server in which it has this id."""

    life: str
    cas: bytes


class ServerConnection:
    """A connection to a server. One thread at a time uses it, and nobody after an error.

    Every method raises `OSError`, `ValueError` or `MemcacheError` if the server does not answer as it should, and
    `StoreRefused` if waiting does not help.
    """

    def __init__(self, access: ServerAccess, host: str, port: int, timeout: float) -> None:
        self._client = access.connect(host, port, timeout)
        self.socket: Any = self._client.sock
        self.life, self._number, self._identity, self._end = "", 0, b"", b""
        try:
            self._look()
        except BaseException as exc:
            self.close()
            if isinstance(exc, ConnectionError) and not access.tls:
                advice = "If it wants TLS, write memcacheds://. If it was started with -S or -B binary, leave that out"
                raise ConnectionError(f"{exc}. It may be at its connection limit (-c). {advice}") from exc
            raise

    def close(self) -> None:
        """Close the socket."""
        self.socket.close()

    def __del__(self) -> None:
        """Close it also if nobody has, as at the end of a program that has used a `Lock`. Python would warn of it."""
        if hasattr(self, "socket"):
            self.close()

    def refuse_many_servers(self) -> None:
        """Refuse a proxy that spreads the keys over several servers. It has no identity that tells of all of them.

        One server counts the ids of all its items together. So those of items that are written one after the other
        grow. Of a hundred thousand proxies for two servers one or two would pass.

        Raises:
            StoreRefused: this is such a proxy, or mcrouter, which may become one.
        """
        names = [b"one-server-" + uuid.uuid4().hex.encode() for _ in range(20)]
        self._client.set_many(dict.fromkeys(names, b""), expire=10, noreply=False)
        items = self._look(*names)
        ids = [int(items[name].cas) for name in names if name in items]
        if ids != sorted(set(ids)) or b"mcrouter" in self.stats().get(b"version", b""):
            raise StoreRefused("it is a proxy for several servers: name the memcached itself, or all of them")

    def identity(self) -> str:
        """Return the name of the present life."""
        self._look()
        return self.life

    def stats(self) -> dict[bytes, Any]:
        """Return what the server counts."""
        try:
            return dict(self._client.stats())
        except MemcacheServerError:
            raise
        except ConnectionError as exc:  # the server may have ended at this moment, so it may be worth while to wait
            raise ClosedAtStats("it closed the connection at `stats`: if it is a proxy, name the memcached") from exc
        except (MemcacheError, LookupError) as exc:
            raise StoreRefused("it does not answer `stats` as memcached does: name the memcached itself") from exc

    def keep(self, name: str, data: bytes, seconds: float) -> None:
        """Write an item over whatever is there. The server drops it after so many seconds, or after a month."""
        until = max(1, math.ceil(min(seconds, EXPIRY)))
        self._client.set(key(name), data, until, noreply=False)

    def names(self) -> list[str]:
        """Return the names in the server's list that have a cell."""
        listed = lease_names(name_index.read(self._client))
        found = list[str]()
        for begin in range(0, len(listed), MANY):
            some = listed[begin : begin + MANY]
            found += [name for name, version in zip(some, self.versions(some), strict=True) if version]
        return found

    def add_names(self, names: Iterable[str]) -> bool:
        """Add what is missing to the server's list of names. Return False if others have been quicker each time."""
        return name_index.add(self._client, [name.encode() for name in names])

    def read(self, name: str) -> Cell | None:
        """Return the item and its version, or None."""
        return self.read_batch([name])[0]

    def read_batch(self, names: Sequence[str]) -> list[Cell | None]:
        """Ask for several items at once, and return them with their versions."""
        items = self._look(*map(key, names))
        found = [(name, items.get(key(name))) for name in names]
        return [item and self._cell(name, item) for name, item in found]

    def _cell(self, name: str, item: CachedItem) -> Cell:
        return Cell(believed(name, item.data, item.flags, self.life), LifeVersion(self.life, item.cas))

    def versions(self, names: Sequence[str]) -> list[LifeVersion | None]:
        """Ask for several items at once, and return their versions."""
        keys = [key(name) for name in names]
        items = self._look(*keys)
        return [LifeVersion(self.life, items[key].cas) if key in items else None for key in keys]

    def swap(self, swaps: Sequence[Swap], answers: list[LifeVersion | None]) -> None:
        """Do the first swaps, in one write, and append to `answers` what becomes of each.

        A version of another life is refused here.
        """
        sent = list(takewhile(lambda each: each.expected is None or self._has(each.expected), swaps))
        if not sent:
            answers.append(None)
            return
        cells = [key(each.name) for each in sent]
        commands = [
            # Only vacant records are written where there is no cell. They mean the same in each life.
            swap(cell, data, None, IDENTITY_KEY)
            if expected is None
            else swap(cell, data, expected.cas, IDENTITY_KEY, flags=self._number)
            for cell, (_, data, expected) in zip(cells, sent, strict=True)
        ]
        readers = [functools.partial(self._swapped, cell, each.data) for cell, each in zip(cells, sent, strict=True)]
        for cas, _ in self._ask(b"".join(commands), readers):
            answers.append(None if cas is None else LifeVersion(self.life, cas))

    def swap_one(self, name: str, data: bytes, expected: LifeVersion | None) -> LifeVersion | None:
        """Do what `swap` does with this one swap, more quickly."""
        if expected is None or not self._has(expected):
            answers: list[LifeVersion | None] = []
            self.swap([Swap(name, data, expected)], answers)
            return answers[0]
        cell = key(name)
        self.socket.sendall(swap(cell, data, expected.cas, IDENTITY_KEY, flags=self._number))
        received = self.socket.recv(LARGE)
        found = self._swapped(cell, data, received, 0)
        if found is None or found[1] != len(received):  # the answer comes in parts, or something is wrong with it
            (found,) = self._read(received, [functools.partial(self._swapped, cell, data)])
        cas = found[0]
        return None if cas is None else LifeVersion(self.life, cas)

    def _swapped(self, cell: bytes, data: bytes, received: bytes, begin: int) -> tuple[bytes | None, int] | None:
        """Return the CAS id of our write, or None if it was refused, and where the answer ends; None if it has no end.

        Raises:
            ValueError: the server has restarted, so nobody knows what became of the swap.
        """
        # If all has gone well, nothing but the CAS id is new in the answer. To compare that is quicker than to read it.
        head, tail = b"STORED\r\nVALUE %b %d %d " % (cell, self._number, len(data)), b"\r\n%b\r\n%b" % (data, self._end)
        if received.startswith(head, begin):
            end = received.find(b"\r\n", begin + len(head))
            written = received[begin + len(head) : end]
            if received.startswith(tail, end) and written.isdigit():
                return written, end + len(tail)
        found = swapped_in(received, begin, cell, data)
        if found is None:
            return None
        cas, items, end = found
        if cas is not None and (IDENTITY_KEY not in items or items[IDENTITY_KEY].data != self._identity):
            raise ValueError("it has restarted in the middle")
        return cas, end

    def _has(self, version: LifeVersion) -> bool:
        return version.life == self.life and version.cas != NO_CAS

    def _look(self, *keys: bytes) -> Items:
        """Return these items as they were in `life`."""
        for _ in range(5):
            (answer,) = self._ask(gets(*keys, IDENTITY_KEY), [items_in])
            items: Items = answer[0]
            if found := items.get(IDENTITY_KEY):
                known = self.life and self._identity == found.data
                if not known:
                    self.life, self._identity = store_identity("memcached", found.data), found.data
                    self._number, self._end = (
                        epoch_flags(self.life),
                        format_item_response(IDENTITY_KEY, found) + b"END\r\n",
                    )
                if known or not keys:
                    return items
                # These items may be older than this life. So ask again, now that the identity is known.
            else:
                self._client.add(IDENTITY_KEY, uuid.uuid4().hex, noreply=False)
        raise ValueError("it does not keep its identity")

    def _ask(self, commands: bytes, readers: Iterable[Callable[[bytes, int], Any]]) -> Iterator[Any]:
        """Send commands in one write, and yield what each reader makes of its answer, as soon as it is there."""
        self.socket.sendall(commands)
        return self._read(self.socket.recv(LARGE), readers)

    def _read(self, received: bytes, readers: Iterable[Callable[[bytes, int], Any]]) -> Iterator[Any]:
        begin = 0
        for read in readers:
            while (found := read(received, begin)) is None:
                received, begin = received[begin:] + self.socket.recv(LARGE), 0
            yield found
            begin = found[-1]
        if begin != len(received):
            raise ValueError("there are more answers than questions")


def epoch_flags(life: str) -> int:
    """Return the number of a life, for the flags of items. It is never 0, which released versions write."""
    return zlib.crc32(life.encode()) | 1


def believed(name: str, data: bytes, flags: int, life: str) -> bytes:
    """Return what a cell says that was found in this `life` of the server.

    If it was written over a version of another life, it may have replaced any record, and the holder of that one may
    still lead. So it counts as vacant and forgotten.
    """
    if flags in (0, epoch_flags(life)):
        return data
    try:
        # Without what is only for people there is room for the mark.
        stray = replace(decode(name, data), state=State.VACANT, forgotten=True, host="", pid=0, at_ms=0)
    except BadRecord:
        return data  # nobody takes it for a free lease
    with contextlib.suppress(BadPolicy):
        return stray.encode()
    return replace(stray, note={}).encode()
