"""Emulates memcached 1.4.39 to 1.6.45, for the commands that leases and `politics doctor` use.

    python fake_memcached.py 1.4.39 -p 11211 [-l ADDRESS] [-C] [-I BYTES] [-Y FILE] [-o idle_timeout=SECONDS]

Tests start it with `Memcached(version=...)`. `tests/contract/test_fake_memcached.py` compares its responses with the
real server's. It never runs out of memory, so use the real server to test evictions.
"""

import argparse
import asyncio
import math
import os
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path
from urllib.parse import quote

ITEM_HEADER_BYTES = 48
"""Per-item overhead in bytes."""
MAX_RELATIVE_TTL_SECONDS = 30 * 24 * 3600
"""memcached treats longer TTLs as Unix times."""
BAD_LINE = b"CLIENT_ERROR bad command line format"
TOO_LARGE = b"SERVER_ERROR object too large for cache"
COUNTER_INTRODUCED_IN = {
    "store_too_large": (1, 6, 13),
    "store_no_memory": (1, 6, 13),
    "slab_reassign_evictions_nomem": (1, 5),
    "slab_reassign_busy_deletes": (1, 5),
    "evicted_active": (1, 5),
}
"""The version that introduced each counter."""


@dataclass
class Item:
    """A stored value. `version` is its CAS ID."""

    flags: int
    data: bytes
    version: int
    until: float


class Cache:
    """The items and counters of one server."""

    def __init__(self, options: argparse.Namespace) -> None:
        self.options = options
        self.number: tuple[int, ...] = tuple(map(int, options.version.split(".")))
        self.started_at = time.monotonic()
        self.items: dict[bytes, Item] = {}
        self.counters = dict.fromkeys(("cmd_flush", "store_too_large", "total_items"), 0)
        self.last = 1 if self.is_new else 0
        """The last CAS ID issued."""

    @property
    def is_new(self) -> bool:
        """Whether this version has the new parser, which issues a CAS ID for every write attempt."""
        return self.number > (1, 6, 20)

    def next_version(self) -> int:
        self.last += 1
        return 0 if self.options.no_cas else self.last

    def get(self, key: bytes) -> Item | None:
        item = self.items.get(key)
        if item and item.until <= time.time():
            del self.items[key]
            return None
        return item

    def size(self, key: bytes, flags: int, data: bytes | int) -> int:
        length = data if isinstance(data, int) else len(data)
        suffix = len(b" %d %d\r\n" % (flags, length)) if self.number < (1, 5) else 4 * bool(flags)
        return ITEM_HEADER_BYTES + 8 * (not self.options.no_cas) + len(key) + 1 + suffix + length + 2

    def store(self, how: bytes, key: bytes, item: Item) -> bytes:
        """Store an item and return the response. `item.version` is the expected CAS ID, and is set to the new one."""
        wanted, old = item.version, self.get(key)
        item.version = self.next_version() if self.is_new else 0
        if how == b"add" and old:
            return b"NOT_STORED"
        if how == b"cas" and not old:
            return b"NOT_FOUND"
        # With CAS disabled, early versions compare 0 with 0 and write. Later ones reject the write.
        if how == b"cas" and old and (wanted != old.version or (self.options.no_cas and self.number >= (1, 6))):
            return b"EXISTS"
        item.version = item.version if self.is_new else self.next_version()
        self.items[key] = item
        self.counters["total_items"] += 1
        return b"STORED"

    def flush(self) -> None:
        self.items.clear()
        self.counters["cmd_flush"] += 1
        if not self.is_new:
            self.next_version()

    def stats(self) -> Iterator[tuple[str, object]]:
        """Yield a subset of the real counters, in the same order."""
        yield "pid", os.getpid()
        yield "uptime", int(time.monotonic() - self.started_at) + 2
        yield "time", int(time.time())
        yield "version", self.options.version
        yield "cmd_flush", self.counters["cmd_flush"]
        yield "store_too_large", self.counters["store_too_large"]
        yield "store_no_memory", 0
        yield "limit_maxbytes", 64 << 20
        if not self.is_new:
            yield "slab_reassign_evictions_nomem", 0
        yield "slab_reassign_busy_deletes", 0
        yield "bytes", sum(self.size(key, item.flags, item.data) for key, item in self.items.items())
        yield "curr_items", len(self.items)
        yield "total_items", self.counters["total_items"]
        yield "evicted_unfetched", 0
        yield "evicted_active", 0
        yield "evictions", 0

    def settings(self) -> Iterator[tuple[str, object]]:
        yield "evictions", "on"
        yield "cas_enabled", "no" if self.options.no_cas else "yes"
        yield "item_size_max", self.options.item_size
        yield "idle_timeout", self.options.idle_timeout


class Connection(asyncio.Protocol):
    """Parses the text protocol: command lines, some of which are followed by a data block."""

    def __init__(self, cache: Cache) -> None:
        self.cache, self.options, self.number = cache, cache.options, cache.number
        self.received = bytearray()
        self.wanted = 0
        """The length of the expected data block, including its CRLF."""
        self.take: Callable[[bytes], bytes] = bytes
        """Handles that data block, and returns the response."""
        self.authenticated = not self.options.auth_file
        """Whether the client is authenticated, or need not be."""

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        assert isinstance(transport, asyncio.Transport)
        self.transport, self.last_use = transport, time.monotonic()
        self._watch()

    def _watch(self) -> None:
        if limit := self.options.idle_timeout:
            left = self.last_use + limit - time.monotonic()
            if left < 0:
                self.transport.close()
            else:
                asyncio.get_running_loop().call_later(left + 0.01, self._watch)

    def data_received(self, data: bytes) -> None:
        self.last_use = time.monotonic()
        self.received += data
        answers = []
        while True:
            if not self.wanted:
                line, end, rest = self.received.partition(b"\n")
                if not end:
                    break
                self.received = rest
                answer = self.answer(bytes(line).removesuffix(b"\r"))
            elif len(self.received) >= self.wanted:
                data, self.wanted = bytes(self.received[: self.wanted]), 0
                del self.received[: len(data)]
                answer = self.take(data)
            else:
                break
            answers.append(answer and answer + b"\r\n")
        self.transport.write(b"".join(answers))

    def then(self, size: int, take: Callable[[bytes], bytes]) -> bytes:
        """Expect a data block of `size` bytes, and pass it to `take`."""
        self.wanted, self.take = size + 2, take
        return b""

    def answer(self, line: bytes) -> bytes:
        """Return the response to a command line, or nothing if a data block must follow."""
        name, *words = line.split() or [b""]
        if not self.authenticated:
            return self.answer_before_login(name, words)
        noreply = words[-1:] == [b"noreply"]
        match name, words:
            case b"get" | b"gets", [_, *_]:
                return self.get(words, name == b"gets")
            case b"set" | b"add", [key, flags, seconds, size, *_]:
                return self.update(name, key, int(size), noreply, int(flags), int(seconds), 0)
            case b"cas", [key, flags, seconds, size, version, *_]:
                return self.update(name, key, int(size), noreply, int(flags), int(seconds), int(version))
            case b"delete", [key, *_]:
                found = self.cache.get(key) and self.cache.items.pop(key)
                return b"" if noreply else b"DELETED" if found else b"NOT_FOUND"
            case b"flush_all", _:
                self.cache.flush()
                return b"" if noreply else b"OK"
            case ((b"mg" | b"ms" | b"md" | b"mn"), _) if self.number >= (1, 5):
                return self.meta(name, words)
            case b"", _ if self.cache.is_new:
                return BAD_LINE
        return self.answer_about_server(name, words)

    def answer_before_login(self, name: bytes, words: list[bytes]) -> bytes:
        """Accept only a `set`, whose data block holds the credentials."""
        match name, words:
            case b"set", [_, _, _, size, *_]:
                return self.then(int(size), self.login)
        return b"CLIENT_ERROR unauthenticated"

    def answer_about_server(self, name: bytes, words: list[bytes]) -> bytes:
        """Respond to a command that inspects the server. Any other command is unknown."""
        match name, words:
            case b"version", _:
                return b"VERSION " + self.options.version.encode()
            case b"stats", []:
                found = (pair for pair in self.cache.stats() if self.number >= COUNTER_INTRODUCED_IN.get(pair[0], (0,)))
                return b"".join(b"STAT %b %b\r\n" % (k.encode(), str(v).encode()) for k, v in found) + b"END"
            case b"stats", [b"settings"]:
                found = self.cache.settings()
                return b"".join(b"STAT %b %b\r\n" % (k.encode(), str(v).encode()) for k, v in found) + b"END"
            case b"lru_crawler", [b"metadump", b"all"]:
                return self.dump()
        return b"ERROR"

    def login(self, data: bytes) -> bytes:
        """Check credentials against the `user:password` lines of the auth file."""
        if not data.endswith(b"\r\n"):
            return b"CLIENT_ERROR bad command line termination"
        user, space, password = data[:-2].partition(b" ")
        if not space:
            return b"CLIENT_ERROR bad authentication token format"
        self.authenticated = b"%b:%b" % (user, password) in Path(self.options.auth_file).read_bytes().splitlines()
        return b"STORED" if self.authenticated else b"CLIENT_ERROR authentication failure"

    def get(self, keys: list[bytes], versions: bool) -> bytes:
        found = b""
        for key in keys:
            if item := self.cache.get(key):
                version = b" %d" % item.version if versions else b""
                found += b"VALUE %b %d %d%b\r\n%b\r\n" % (key, item.flags, len(item.data), version, item.data)
        return found + b"END"

    def update(self, how: bytes, key: bytes, size: int, noreply: bool, flags: int, seconds: int, version: int) -> bytes:
        def store(data: bytes) -> bytes:
            if not data.endswith(b"\r\n"):
                return b"CLIENT_ERROR bad data chunk"
            ended = self.cache.store(how, key, Item(flags, data[:-2], version, expiry_time(seconds)))
            return b"" if noreply else ended

        if self.cache.size(key, flags, size) > self.options.item_size:
            self.cache.counters["store_too_large"] += 1
            if how == b"set":
                self.cache.items.pop(key, None)
            self.then(size, lambda _: b"")
            return TOO_LARGE
        return self.then(size, store)

    def dump(self) -> bytes:
        """Respond to `lru_crawler metadump`."""
        if self.number < (1, 5):
            return b"CLIENT_ERROR lru crawler disabled"
        lines = [
            b"key=%b exp=-1 la=0 cas=%d fetch=no cls=1 size=%d\n"
            % (quote(key, safe="").encode(), item.version, self.cache.size(key, item.flags, item.data))
            for key, item in self.cache.items.items()
        ]
        return b"OK\r\n" * (self.number >= (1, 6, 43)) + b"".join(lines) + b"END"

    def meta(self, name: bytes, words: list[bytes]) -> bytes:
        """Respond to a meta command. Only the flags that leases use are supported."""
        if name == b"mn":
            return b"EN" if self.number < (1, 6) else b"MN"
        if self.number < (1, 6, 10) and name == b"ms":
            return b"CLIENT_ERROR invalid flag" if self.number >= (1, 6) else b"CLIENT_ERROR invalid or duplicate flag"
        if self.number < (1, 6) and name == b"mg" and len(words) != 2:
            return b"CLIENT_ERROR incorrect number of tokens supplied"
        key, *flags = words
        space = b" " if self.number < (1, 6, 13) else b""  # trails a response without flags
        if name == b"ms":
            return self.meta_set(key, int(flags[0]), flags[1:])
        item = self.cache.get(key)
        if name == b"md":
            return (b"HD" if self.cache.items.pop(key, None) else b"NF") + space
        if item is None:
            return b"EN"
        if self.number < (1, 6):
            return b"VA c %d\r\nEN" % item.version
        if b"v" in flags:
            return b"VA %d c%d\r\n%b" % (len(item.data), item.version, item.data)
        return (b"HD c%d" if self.number >= (1, 6, 10) else b"OK c%d") % item.version

    def meta_set(self, key: bytes, size: int, flags: list[bytes]) -> bytes:
        chosen = {flag[:1]: flag[1:] for flag in flags}
        how = b"add" if chosen.get(b"M") == b"E" else b"cas" if b"C" in chosen else b"set"
        compared = int(chosen.get(b"C", 0))

        def store(data: bytes) -> bytes:
            item = Item(0, data[:-2], compared, expiry_time(int(chosen.get(b"T", 0))))
            ended = self.cache.store(how, key, item)
            answer = {b"STORED": b"HD", b"NOT_STORED": b"NS", b"EXISTS": b"EX", b"NOT_FOUND": b"NF"}[ended]
            version = item.version if ended == b"STORED" else compared if self.number < (1, 6, 13) else 0
            more = b" s%d" % size if self.number == (1, 6, 20) else b""
            return answer + (b" c%d" % version + more if b"c" in chosen else b"")

        return self.then(size, store)


def expiry_time(seconds: int) -> float:
    """Convert a TTL to an expiry time."""
    if not seconds:
        return math.inf
    return seconds + (time.time() if seconds <= MAX_RELATIVE_TTL_SECONDS else 0)


async def serve(options: argparse.Namespace) -> None:
    cache = Cache(options)
    server = await asyncio.get_running_loop().create_server(lambda: Connection(cache), options.listen, options.port)
    await server.serve_forever()


if __name__ == "__main__":
    parser = argparse.ArgumentParser()
    parser.add_argument("version")
    parser.add_argument("-l", dest="listen", default="127.0.0.1")
    parser.add_argument("-p", dest="port", type=int, required=True)
    parser.add_argument("-C", dest="no_cas", action="store_true")
    parser.add_argument("-I", dest="item_size", type=int, default=1 << 20)
    parser.add_argument("-Y", dest="auth_file")
    parser.add_argument("-o", dest="idle_timeout", type=lambda text: int(text.removeprefix("idle_timeout=")), default=0)
    asyncio.run(serve(parser.parse_args()))
