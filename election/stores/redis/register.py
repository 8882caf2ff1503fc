"""Cells in one Redis server. A Lua script compares and swaps, and publishes a hint.

redis-py also says its name by `CLIENT SETINFO`. It does not mind if its user may not.
"""

import hashlib
import inspect
import math
import re
import secrets
import ssl
import threading
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Any, TypeVar
from urllib.parse import SplitResult, urlencode

from redis import exceptions
from redis.connection import Connection, SSLConnection, parse_url

from election.clock import SystemClock
from election.errors import StoreUnavailable
from election.record import MAX_CELL_BYTES
from election.register import BatchRegister, Cell, Hints, Swap, lease_names, store_identity
from election.runtime.forks import call_after_fork, fork_detector
from election.stores.idle_connection import LastUse
from election.stores.notifications import HintListener, HintStream
from election.stores.redis.server_state import RedisState, UnfitRedis, state_of
from election.stores.urls import check_local_sockets, pop_files, pop_timeout

PREFIX = b"politics:"
"""The beginning of each key and each channel. The key that has nothing more keeps the identity of the store."""
VERSION_BYTES = 16
"""Each value begins with its version, which has so many hexadecimal digits."""
IDLE = 1.0
"""Seconds without a hint after which we ask whether the server is there."""

# A connection survives when its server becomes a replica and then a master again, with other data. So each swap also
# compares the history of the data (`master_replid`). PUBLISH comes first: if this user has no right to it, nothing is
# written. Subscribers hear of it when the script is over. A missing value counts as an empty one,
# and to write an empty one removes it. There are no hints of names that begin with a tab: these cells are written all
# the time (`discovery/board`). If the ACL lacks DEL, a removed key is emptied and expires after a millisecond.
SWAP = b"""
if not redis.call('INFO', 'replication'):find('master_replid:' .. ARGV[1], 1, true) then return -1 end
if redis.call('GETRANGE', KEYS[1], 0, 15) ~= ARGV[2] then return 0 end
if KEYS[1]:sub(10, 10) ~= '\t' then redis.call('PUBLISH', KEYS[1], '') end
if ARGV[3] ~= '' then redis.call('SET', KEYS[1], ARGV[3])
elseif type(redis.pcall('DEL', KEYS[1])) ~= 'number' then redis.call('SET', KEYS[1], '', 'PX', 1) end
return 1
"""
SHA = hashlib.sha1(SWAP, usedforsecurity=False).hexdigest().encode()

FILES = ("ssl_ca_certs", "ssl_certfile", "ssl_keyfile")
OPTIONS = {"db", "ssl_ca_path", "ssl_cert_reqs", "ssl_check_hostname", "ssl_min_version", "ssl_ciphers"}
"""The options of a URL that redis-py gets. None of them lets it repeat anything by itself."""

_ERRORS = (exceptions.RedisError, OSError, ValueError)
_DENIED = (exceptions.AuthenticationError, exceptions.AuthorizationError, exceptions.NoPermissionError)
_LASTING = {
    "not allowed from script": " (so nobody would notice that older data have come back: use a Redis or Valkey that "
    "allows INFO in scripts, or a store of another kind)",
    r"unknown( \w+)? command|no permissions|user executing the script|ACL failure in script": " (it takes INFO, "
    "SCRIPT LOAD, EVALSHA, GET, SET, GETRANGE, SCAN and PUBLISH, with the keys and channels politics:*)",
    "wrong.version.number|record.layer.failure": " (there is no TLS on this port: write redis://, or name another)",
    "DB index|WRONGTYPE": "",
}
"""What servers say in errors that last, and what to do."""

Version = tuple[str, bytes]
"""The generation, and the version in the value. That is random, so none is used twice, even if old cells come back."""

T = TypeVar("T")


class _Server:
    """One connection, which one thread uses at a time."""

    def __init__(self, settings: dict[str, Any], known: "_Server | None" = None) -> None:
        self._settings = settings
        self._timeout: float = settings["socket_timeout"]
        self._clock = SystemClock()
        self._connection: Connection | None = None
        self._last_use = LastUse()
        self.forked = fork_detector()
        self.lock = threading.Lock()
        self.seen: tuple[RedisState, float] = known.seen if known else (RedisState("", b"", None), 0.0)
        """The state of the server, and when we first saw it in that state."""

    def use(self, work: Callable[..., T], *args: Any) -> T:
        """Connect if necessary, and return `work(*args)`. One thread at a time does this."""
        with self.lock:
            try:
                if self._last_use.is_over(self._has_news):
                    self.close()
                if self._connection is None:
                    self._connection = connection_of(self._settings)
                    self._connection.connect()
                    self.look()
                    self.ask([(b"SCRIPT", b"LOAD", SWAP)])
                return work(*args)
            except BaseException:
                # Also after Ctrl-C: an answer that is still on its way must not be taken for that of the next command.
                # And after a refusal: the server may be a replica now.
                self.close()
                raise

    def _has_news(self) -> bool:
        try:
            return self._connection is not None and self._connection.can_read(0)
        except _ERRORS:  # it was closed
            return True

    def close(self) -> None:
        """Close the connection, if there is one; the next `use` makes another."""
        made, self._connection = self._connection, None
        if made is not None:
            made.disconnect()

    def ask(self, commands: Sequence[tuple[bytes, ...]], answers: list[Any] | None = None) -> list[Any]:
        """Send `commands` together, and return their answers. Each is appended to `answers` when it arrives."""
        connection = self._connection
        assert connection is not None
        found: list[Any] = [] if answers is None else answers
        # The socket limits the time for each answer. This limits the time for all of them.
        until = time.monotonic() + 2 * self._timeout
        connection.send_packed_command(connection.pack_commands(commands))
        for _ in commands:
            found.append(connection.read_response())
            if time.monotonic() > until:
                raise TimeoutError("timed out")
        return found

    def remove(self, cells: Sequence[tuple[str, Version]]) -> int:
        """Return how many of these are gone."""
        state = self.seen[0]
        answers = self.ask(
            [
                (b"EVALSHA", SHA, b"1", _key(name), state.replid, version, b"")
                for name, (generation, version) in cells
                if generation == state.generation
            ]
        )
        if -1 in answers:
            self.close()
        return answers.count(1)

    def look(self) -> float:
        """Return for how many seconds, at least, the server has been in its present state; -inf if it does not say."""
        before = self._clock.now()
        (said,) = self.ask([(b"INFO", b"all")])
        state = state_of(said if isinstance(said, bytes) else b"", self._settings["db"])
        if self.seen[0] != state:
            self.seen = state, self._clock.now()
        return before - self.seen[1] if state.losses is not None else -math.inf

    def remembers(self) -> float:
        """Return what `look` returns, or -inf if another generation has just begun."""
        generation = self.seen[0].generation
        known = self.look()
        if generation == self.seen[0].generation:
            return known
        self.close()
        return -math.inf

    def ranges(self, names: Sequence[str], end: int) -> tuple[str, list[bytes]]:
        """Return the generation, and the first `end` bytes of each value, which are empty if there is none."""
        last = b"%d" % (end - 1)
        return self.seen[0].generation, self.ask([(b"GETRANGE", _key(name), b"0", last) for name in names])

    def swap(self, swaps: Sequence[Swap], known: list[Version | None]) -> None:
        """Append to `known` what each swap returns, as far as this is known."""
        state, versions = self.seen[0], [secrets.token_hex(VERSION_BYTES // 2).encode() for _ in swaps]
        scripts = [
            (b"EVALSHA", SHA, b"1", _key(name), state.replid, expected[1] if expected else b"", version + data)
            for (name, data, expected), version in zip(swaps, versions, strict=True)
            if expected is None or expected[0] == state.generation
        ]
        answers: list[int] = []
        try:
            self.ask(scripts, answers)
        finally:
            following = iter(answers)
            for (_, _, expected), version in zip(swaps, versions, strict=True):
                if expected is not None and expected[0] != state.generation:
                    known.append(None)
                elif (answer := next(following, None)) is not None:
                    known.append((state.generation, version) if answer == 1 else None)
                else:
                    break
        if -1 in answers:
            self.close()


def connection_of(settings: dict[str, Any]) -> Connection:
    """Return a connection that is not open yet. By itself it repeats no command, and does not connect again."""
    kind: type[Connection] = settings.get("connection_class", Connection)
    return kind(**{name: value for name, value in settings.items() if name != "connection_class"})


def _key(name: str) -> bytes:
    return PREFIX + name.encode()


class RedisRegister(BatchRegister):
    """Cells in one database of one Redis server, which must not be a replica.

    Another generation begins when the server starts, and when it becomes a replica or stops being one.
    """

    def __init__(self, settings: dict[str, Any], timeout: float) -> None:
        # With RESP 3 the server may send a message by which redis-py moves to another server. RESP 2 has none.
        limits = {"socket_timeout": timeout, "socket_connect_timeout": timeout, "protocol": 2, "db": 0}
        self._settings: dict[str, Any] = limits | settings
        host, port = settings.get("host", "localhost"), settings.get("port", 6379)
        self.address: str = settings.get("path") or (f"[{host}]:{port}" if ":" in host else f"{host}:{port}")
        self._server = _Server(self._settings)
        call_after_fork(self._in_child)
        self._listener = HintListener(lambda: _Messages(self._settings))

    def _in_child(self) -> None:
        """Begin anew in a forked child. The socket belongs to our parent, and its lock may be held for ever."""
        if self._server.forked():
            self._server = _Server(self._settings, self._server)

    def _use(self, work: Callable[..., T], *args: Any) -> T:
        """Return `work(server, *args)`. One thread at a time does this."""
        self._in_child()
        server = self._server
        try:
            return server.use(work, server, *args)
        except UnfitRedis as exc:
            raise StoreUnavailable(f"Redis at {self.address} cannot be used: {exc}", permanent=True) from exc
        except _ERRORS as exc:
            # Redis repeats what it got, and names the script by its hash.
            said = re.split(r",? (?:with args beginning|script: [0-9a-f]{40})", str(exc))[0] or type(exc).__name__
            advice = next((each for pattern, each in _LASTING.items() if re.search(pattern, said, re.I)), None)
            untrusted = isinstance(exc.__context__, ssl.SSLCertVerificationError)
            lasts = untrusted or isinstance(exc, _DENIED) or advice is not None
            if advice is None and not server.seen[0].generation and re.search("reset by peer|closed by server", said):
                advice = (
                    " (if it wants TLS, write rediss://. If it has no password, its protected-mode refuses other hosts)"
                )
            trouble = "cannot be used" if lasts else "did not answer"
            why = f"Redis at {self.address} {trouble}: {said}{advice or ''}"
            raise StoreUnavailable(why, permanent=lasts) from exc

    def identity(self) -> str:
        """Return a random name that the database keeps."""
        ours = secrets.token_hex(16).encode()
        _, name = self._use(_Server.ask, [(b"SET", PREFIX, ours, b"NX"), (b"GET", PREFIX)])
        return store_identity("redis", name or b"")

    def read(self, name: str) -> Cell | None:
        """Return the value without its version, or None."""
        return self.read_batch([name])[0]

    def read_batch(self, names: Sequence[str]) -> list[Cell | None]:
        """Send all questions at once, and read all answers."""
        # Data that are too long for a cell need not be read to their end.
        generation, values = self._use(_Server.ranges, names, VERSION_BYTES + MAX_CELL_BYTES + 1)
        return [Cell(raw[VERSION_BYTES:], (generation, raw[:VERSION_BYTES])) if raw else None for raw in values]

    def versions_batch(self, names: Sequence[str]) -> list[Version | None]:
        """Send all questions at once, and read all answers."""
        generation, values = self._use(_Server.ranges, names, VERSION_BYTES)
        return [(generation, value) if value else None for value in values]

    def swap_batch(self, swaps: Sequence[Swap], answers: list[Version | None]) -> None:
        """Send all scripts at once, and read all answers."""
        self._use(_Server.swap, swaps, answers)

    def remove_batch(self, cells: Sequence[tuple[str, Version]]) -> int:
        """Send all scripts at once, and read all answers."""
        return self._use(_Server.remove, cells)

    def generation(self, version: Version) -> str:
        """Return the generation, a hash of the run of the server and of the history of its data."""
        return version[0]

    def watch(self, name: str, news: Callable[[], object]) -> Hints:
        """Have `news` called when the script publishes a change of the cell."""
        return self._listener.watch(name, news)

    def remembers(self, seconds: float) -> bool:
        """Return whether this process has seen the present generation for that long, without any loss."""
        return self._use(_Server.remembers) > seconds

    def names(self) -> Iterable[str]:
        """Return all names, sorted."""
        found: set[bytes] = set()
        cursor = b"0"
        while True:
            ((cursor, keys),) = self._use(_Server.ask, [(b"SCAN", cursor, b"MATCH", PREFIX + b"*", b"COUNT", b"1000")])
            found.update(keys)
            if cursor == b"0":
                return lease_names(key.removeprefix(PREFIX) for key in found)

    def close(self) -> None:
        """Close the connections, if this process opened them, and end all watches."""
        self._listener.close()
        if not self._server.forked():
            with self._server.lock:
                self._server.close()


class _Messages(HintStream):
    """The names of all cells that change, from our channels."""

    def __init__(self, settings: dict[str, Any]) -> None:
        self._settings = settings
        self._closed = False

    def __iter__(self) -> Iterator[list[str] | None]:
        """Yield None once we have subscribed, and then the name of each cell that changes."""
        connection = connection_of(self._settings)
        try:
            connection.connect()
            connection.send_command(b"PSUBSCRIBE", PREFIX + b"*")
            asked = True
            while not self._closed:
                if connection.can_read(IDLE):
                    said = connection.read_response()
                    asked = False
                    if said[0] == b"psubscribe":
                        yield None
                    elif said[0] == b"pmessage":
                        yield [said[2].removeprefix(PREFIX).decode(errors="replace")]
                elif asked:
                    raise TimeoutError("timed out")
                else:
                    connection.send_command(b"PING")
                    asked = True
        except _ERRORS as exc:
            raise StoreUnavailable(f"no hints: {str(exc) or type(exc).__name__}") from exc
        finally:
            connection.disconnect()

    def close(self) -> None:
        """End the iteration within `IDLE` seconds."""
        self._closed = True


def connect(parts: SplitResult, options: dict[str, str]) -> RedisRegister:
    """Return the register for `redis://`, `rediss://` (TLS) or `redis+unix://`. redis-py reads the rest of the URL.

    Raises:
        ValueError: the address, the database or an option makes no sense; the message names it.
    """
    timeout = pop_timeout(options, 0.5)
    local = parts.scheme == "redis+unix"
    if local and (parts.hostname or not parts.path.strip("/")):
        raise ValueError("the path of a socket is missing, as in redis+unix:///run/redis.sock?db=1")
    if local:
        check_local_sockets()
    else:
        if not parts.hostname or "," in parts.netloc:
            raise ValueError("one host is wanted, as in redis://10.0.0.5:6379/0")
        try:
            _ = parts.port
        except ValueError:
            # The message of urllib may show a part of a password that is not escaped.
            raise ValueError("the port is not a number up to 65535") from None
        if not re.fullmatch(r"/?[0-9]{0,6}", parts.path):
            raise ValueError(f"{parts.path.removeprefix('/')!r} is not the number of a database")
    known = {name: options.pop(name) for name in OPTIONS & options.keys() if parts.scheme == "rediss" or name == "db"}
    if parts.scheme == "rediss":
        known |= {name: path for name, path in pop_files(options, FILES).items() if path}
        if checked := known.get("ssl_cert_reqs"):  # Celery wants it written as CERT_REQUIRED
            known["ssl_cert_reqs"] = checked.removeprefix("CERT_").lower()
            if known["ssl_cert_reqs"] not in ("none", "optional", "required"):
                raise ValueError(f"ssl_cert_reqs={checked} is neither none, optional nor required")
    settings = parse_url(f"{'unix' if local else parts.scheme}://{parts.netloc}{parts.path}?{urlencode(known)}")
    if parts.scheme == "rediss":
        # redis-py before 6.0 skips the host name check by default, and leaves ssl_min_version a string.
        verifies = settings.get("ssl_cert_reqs") != "none"
        settings["ssl_check_hostname"] = verifies and settings.get("ssl_check_hostname", True)
        if "ssl_min_version" in settings:
            settings["ssl_min_version"] = int(settings["ssl_min_version"])
    patient = "ssl_exclude_verify_flags"  # see `election.stores.access.trusting`; redis-py knows it since 7.0
    if parts.scheme == "rediss" and patient in inspect.signature(SSLConnection).parameters:
        settings[patient] = [ssl.VERIFY_X509_STRICT]
    return RedisRegister(settings, timeout)
