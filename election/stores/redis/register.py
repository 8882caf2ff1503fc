"""A register in one Redis server. A Lua script does the compare-and-swap and publishes a change notification.

redis-py also sends `CLIENT SETINFO`, and ignores the error if the ACL forbids it.
"""

import functools
import hashlib
import inspect
import math
import re
import secrets
import ssl
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from operator import methodcaller
from typing import Any, TypeVar
from urllib.parse import SplitResult, urlencode

from redis import exceptions
from redis.connection import Connection, SSLConnection, parse_url

from election.clock import SystemClock
from election.errors import StoreUnavailable
from election.record import MAX_CELL_BYTES
from election.register import BatchRegister, Cell, Hints, Swap, lease_names, store_identity
from election.runtime.forks import ProcessLocal
from election.stores.connection_holder import ConnectionHolder
from election.stores.notifications import HintListener, HintStream
from election.stores.redis.server_state import RedisState, UnsuitableRedis, parse_state
from election.stores.urls import check_unix_sockets, pop_timeout, pop_tls_files

PREFIX = b"politics:"
"""Prefix of every key and channel. The bare prefix is the key that holds the store's identity."""
VERSION_BYTES = 16
"""Length of the hexadecimal version at the start of each value."""
PING_SECONDS = 1.0
"""Time without a notification after which the subscriber pings the server."""

# - A connection survives its server becoming a replica and then a master with different data, so every swap also
#   compares the replication ID.
# - PUBLISH comes first so that nothing is written if the ACL forbids it. Subscribers get it after the script finishes.
# - Names that start with a tab are not published, because `discovery.board` writes those cells constantly.
# - A missing value compares as empty, and writing an empty value deletes the key. If the ACL lacks DEL, the key is
#   emptied and expires after a millisecond.
SWAP_SCRIPT = b"""
if not redis.call('INFO', 'replication'):find('master_replid:' .. ARGV[1], 1, true) then return -1 end
if redis.call('GETRANGE', KEYS[1], 0, 15) ~= ARGV[2] then return 0 end
if KEYS[1]:sub(10, 10) ~= '\t' then redis.call('PUBLISH', KEYS[1], '') end
if ARGV[3] ~= '' then redis.call('SET', KEYS[1], ARGV[3])
elseif type(redis.pcall('DEL', KEYS[1])) ~= 'number' then redis.call('SET', KEYS[1], '', 'PX', 1) end
return 1
"""
SWAP_SHA = hashlib.sha1(SWAP_SCRIPT, usedforsecurity=False).hexdigest().encode()

TLS_FILE_OPTIONS = ("ssl_ca_certs", "ssl_certfile", "ssl_keyfile")
OPTIONS = {"db", "ssl_ca_path", "ssl_cert_reqs", "ssl_check_hostname", "ssl_min_version", "ssl_ciphers"}
"""URL options passed to redis-py. None of them enables its automatic retries."""

_ERRORS = (exceptions.RedisError, OSError, ValueError)
_DENIED = (exceptions.AuthenticationError, exceptions.AuthorizationError, exceptions.NoPermissionError)
_PERMANENT_ERRORS = {
    "not allowed from script": " (INFO is needed to detect rollbacks. Use a Redis or Valkey that allows it in scripts, "
    "or a different store)",
    r"unknown( \w+)? command|no permissions|user executing the script|ACL failure in script": " (the user needs INFO, "
    "SCRIPT LOAD, EVALSHA, GET, SET, GETRANGE, SCAN and PUBLISH on the keys and channels politics:*)",
    "wrong.version.number|record.layer.failure": " (this port does not use TLS. Use redis://, or the TLS port)",
    "DB index|WRONGTYPE": "",
}
"""Patterns of permanent errors, and the advice to append."""

Version = tuple[str, bytes]
"""(generation, value version). Value versions are random, so they never repeat, even after a rollback."""

T = TypeVar("T")


class _Server:
    """The commands that are sent to the server, over one connection per process."""

    def __init__(self, settings: dict[str, Any]) -> None:
        self._settings = settings
        self._timeout: float = settings["socket_timeout"]
        self._clock = SystemClock()
        holder = functools.partial(ConnectionHolder[Connection], _is_readable, methodcaller("disconnect"))
        self._holder = ProcessLocal(holder, keep_inherited=False)
        self.observed: tuple[RedisState, float] = RedisState("", b"", None), 0.0
        """The server's state, and when it was first observed."""

    def use(self, work: Callable[..., T], *args: Any) -> T:
        """Return `work(*args)` under the lock, connecting if needed."""
        holder = self._holder.get()
        with holder.lock:
            try:
                holder.disconnect_if_dead()
                if holder.connection is None:
                    holder.connection = new_connection(self._settings)
                    holder.connection.connect()
                    self.refresh_state()
                    self.pipeline([(b"SCRIPT", b"LOAD", SWAP_SCRIPT)])
                return work(*args)
            except BaseException:  # includes error replies, since the server may have become a replica
                holder.disconnect()
                raise

    def close(self) -> None:
        """Close the connection, if this process opened it. The next `use` reconnects."""
        if holder := self._holder.peek():
            holder.close()

    def pipeline(self, commands: Sequence[tuple[bytes, ...]], answers: list[Any] | None = None) -> list[Any]:
        """Pipeline `commands` and return their responses, also appending each to `answers` as it arrives."""
        connection = self._holder.get().connection
        assert connection is not None
        found: list[Any] = [] if answers is None else answers
        # The socket timeout applies to each response; this deadline bounds the whole pipeline.
        deadline = time.monotonic() + 2 * self._timeout
        connection.send_packed_command(connection.pack_commands(commands))
        for _ in commands:
            found.append(connection.read_response())
            if time.monotonic() > deadline:
                raise TimeoutError("timed out")
        return found

    def remove(self, cells: Sequence[tuple[str, Version]]) -> int:
        """Delete the unchanged cells and return how many were deleted."""
        state = self.observed[0]
        answers = self.pipeline(
            [
                (b"EVALSHA", SWAP_SHA, b"1", _key(name), state.replid, version, b"")
                for name, (generation, version) in cells
                if generation == state.generation
            ]
        )
        if -1 in answers:
            self._holder.get().disconnect()
        return answers.count(1)

    def refresh_state(self) -> float:
        """Refresh the server's state. Return the minimum seconds it has been unchanged, or -inf if that is unknown."""
        before = self._clock.now()
        (message,) = self.pipeline([(b"INFO", b"all")])
        state = parse_state(message if isinstance(message, bytes) else b"", self._settings["db"])
        if self.observed[0] != state:
            self.observed = state, self._clock.now()
        return before - self.observed[1] if state.losses is not None else -math.inf

    def remembers(self) -> float:
        """Like `refresh_state`, but return -inf and disconnect if the generation has changed."""
        generation = self.observed[0].generation
        known = self.refresh_state()
        if generation == self.observed[0].generation:
            return known
        self._holder.get().disconnect()
        return -math.inf

    def ranges(self, names: Sequence[str], end: int) -> tuple[str, list[bytes]]:
        """Return the generation and the first `end` bytes of each value. Missing values are empty."""
        last = b"%d" % (end - 1)
        return self.observed[0].generation, self.pipeline([(b"GETRANGE", _key(name), b"0", last) for name in names])

    def swap(self, swaps: Sequence[Swap], known: list[Version | None]) -> None:
        """Pipeline the swaps and append their results to `known`, stopping at the first unknown outcome."""
        state, versions = self.observed[0], [secrets.token_hex(VERSION_BYTES // 2).encode() for _ in swaps]
        scripts = [
            (b"EVALSHA", SWAP_SHA, b"1", _key(name), state.replid, expected[1] if expected else b"", version + data)
            for (name, data, expected), version in zip(swaps, versions, strict=True)
            if expected is None or expected[0] == state.generation
        ]
        answers: list[int] = []
        try:
            self.pipeline(scripts, answers)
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
            self._holder.get().disconnect()


def _is_readable(connection: Connection) -> bool:
    try:
        return connection.can_read(0)
    except _ERRORS:  # it was closed
        return True


def new_connection(settings: dict[str, Any]) -> Connection:
    """Return an unopened connection that neither retries commands nor reconnects."""
    connection_class: type[Connection] = settings.get("connection_class", Connection)
    return connection_class(**{name: value for name, value in settings.items() if name != "connection_class"})


def _key(name: str) -> bytes:
    return PREFIX + name.encode()


class RedisRegister(BatchRegister):
    """Stores cells in one database of a Redis master.

    The generation changes when the server restarts or changes its replication role.
    """

    def __init__(self, settings: dict[str, Any], timeout: float) -> None:
        # RESP3 lets the server redirect redis-py to another server. RESP2 does not.
        limits = {"socket_timeout": timeout, "socket_connect_timeout": timeout, "protocol": 2, "db": 0}
        self._settings: dict[str, Any] = limits | settings
        host, port = settings.get("host", "localhost"), settings.get("port", 6379)
        self.address: str = settings.get("path") or (f"[{host}]:{port}" if ":" in host else f"{host}:{port}")
        self._server = _Server(self._settings)
        self._listener = HintListener(lambda: _Subscription(self._settings))

    def _use(self, work: Callable[..., T], *args: Any) -> T:
        """Return `work(server, *args)`, translating errors to `StoreUnavailable`."""
        server = self._server
        try:
            return server.use(work, server, *args)
        except UnsuitableRedis as exc:
            raise StoreUnavailable(f"Redis at {self.address} cannot be used: {exc}", permanent=True) from exc
        except _ERRORS as exc:
            # Strip the echoed arguments and the script hash from the message.
            message = re.split(r",? (?:with args beginning|script: [0-9a-f]{40})", str(exc))[0] or type(exc).__name__
            advice = next(
                (hint for pattern, hint in _PERMANENT_ERRORS.items() if re.search(pattern, message, re.I)), None
            )
            untrusted = isinstance(exc.__context__, ssl.SSLCertVerificationError)
            permanent = untrusted or isinstance(exc, _DENIED) or advice is not None
            if (
                advice is None
                and not server.observed[0].generation
                and re.search("reset by peer|closed by server", message)
            ):
                advice = " (if it requires TLS, use rediss://. Without a password, protected-mode rejects remote hosts)"
            problem = "cannot be used" if permanent else "is unavailable"
            raise StoreUnavailable(
                f"Redis at {self.address} {problem}: {message}{advice or ''}", permanent=permanent
            ) from exc

    def identity(self) -> str:
        """Return a random ID stored in the database."""
        ours = secrets.token_hex(16).encode()
        _, name = self._use(_Server.pipeline, [(b"SET", PREFIX, ours, b"NX"), (b"GET", PREFIX)])
        return store_identity("redis", name or b"")

    def read_batch(self, names: Sequence[str]) -> list[Cell | None]:
        """Read the cells in one round trip."""
        # One byte over the limit is enough to detect an oversized cell.
        generation, values = self._use(_Server.ranges, names, VERSION_BYTES + MAX_CELL_BYTES + 1)
        return [Cell(raw[VERSION_BYTES:], (generation, raw[:VERSION_BYTES])) if raw else None for raw in values]

    def versions_batch(self, names: Sequence[str]) -> list[Version | None]:
        """Read the versions in one round trip."""
        generation, values = self._use(_Server.ranges, names, VERSION_BYTES)
        return [(generation, value) if value else None for value in values]

    def swap_batch(self, swaps: Sequence[Swap], answers: list[Version | None]) -> None:
        """Pipeline the swaps in one round trip."""
        self._use(_Server.swap, swaps, answers)

    def remove_batch(self, cells: Sequence[tuple[str, Version]]) -> int:
        """Pipeline the deletions in one round trip."""
        return self._use(_Server.remove, cells)

    def generation(self, version: Version) -> str:
        """Return the generation: a hash of the server's run ID, its replication ID and the database number."""
        return version[0]

    def watch(self, name: str, news: Callable[[], object]) -> Hints:
        """Call `news` when a change to the cell is published."""
        return self._listener.watch(name, news)

    def remembers(self, seconds: float) -> bool:
        """Return whether this process has seen the current generation, with no data loss, for over `seconds`."""
        return self._use(_Server.remembers) > seconds

    def names(self, prefix: str = "") -> Iterable[str]:
        """Return all lease names, sorted."""
        found: set[bytes] = set()
        cursor = b"0"
        while True:
            ((cursor, keys),) = self._use(
                _Server.pipeline, [(b"SCAN", cursor, b"MATCH", PREFIX + b"*", b"COUNT", b"1000")]
            )
            found.update(keys)
            if cursor == b"0":
                return lease_names((key.removeprefix(PREFIX) for key in found), prefix)

    def close(self) -> None:
        """Close the connections, if this process opened them, and end all watches."""
        self._listener.close()
        self._server.close()


class _Subscription(HintStream):
    """Streams the names of changed cells from a pub/sub subscription."""

    def __init__(self, settings: dict[str, Any]) -> None:
        self._settings = settings
        self._closed = False

    def __iter__(self) -> Iterator[list[str] | None]:
        """Yield None once subscribed, then the name of each changed cell."""
        connection = new_connection(self._settings)
        try:
            connection.connect()
            connection.send_command(b"PSUBSCRIBE", PREFIX + b"*")
            awaiting_reply = True
            while not self._closed:
                if connection.can_read(PING_SECONDS):
                    message = connection.read_response()
                    awaiting_reply = False
                    if message[0] == b"psubscribe":
                        yield None
                    elif message[0] == b"pmessage":
                        yield [message[2].removeprefix(PREFIX).decode(errors="replace")]
                elif awaiting_reply:
                    raise TimeoutError("timed out")
                else:
                    connection.send_command(b"PING")
                    awaiting_reply = True
        except _ERRORS as exc:
            raise StoreUnavailable(f"Redis subscription failed: {str(exc) or type(exc).__name__}") from exc
        finally:
            connection.disconnect()

    def close(self) -> None:
        """End the iteration within `PING_SECONDS` seconds."""
        self._closed = True


def connect(parts: SplitResult, options: dict[str, str]) -> RedisRegister:
    """Return the register for `redis://`, `rediss://` (TLS) or `redis+unix://`.

    Raises:
        ValueError: The address, the database or an option is invalid.
    """
    timeout = pop_timeout(options, 0.5)
    local = parts.scheme == "redis+unix"
    if local and (parts.hostname or not parts.path.strip("/")):
        raise ValueError("expected a socket path, as in redis+unix:///run/redis.sock?db=1")
    if local:
        check_unix_sockets()
    else:
        if not parts.hostname or "," in parts.netloc:
            raise ValueError("expected one host, as in redis://localhost:6379/0")
        try:
            _ = parts.port
        except ValueError:
            # urllib's message may quote part of an unescaped password.
            raise ValueError("the port is not a number up to 65535") from None
        if not re.fullmatch(r"/?[0-9]{0,6}", parts.path):
            raise ValueError(f"{parts.path.removeprefix('/')!r} is not a database number")
    known = {name: options.pop(name) for name in OPTIONS & options.keys() if parts.scheme == "rediss" or name == "db"}
    if parts.scheme == "rediss":
        known |= {name: path for name, path in pop_tls_files(options, TLS_FILE_OPTIONS).items() if path}
        if checked := known.get("ssl_cert_reqs"):  # Celery spells it CERT_REQUIRED
            known["ssl_cert_reqs"] = checked.removeprefix("CERT_").lower()
            if known["ssl_cert_reqs"] not in ("none", "optional", "required"):
                raise ValueError(f"ssl_cert_reqs={checked} is invalid. Use none, optional or required")
    settings = parse_url(f"{'unix' if local else parts.scheme}://{parts.netloc}{parts.path}?{urlencode(known)}")
    if parts.scheme == "rediss":
        # redis-py before 6.0 skips the host name check by default, and leaves ssl_min_version a string.
        verifies = settings.get("ssl_cert_reqs") != "none"
        settings["ssl_check_hostname"] = verifies and settings.get("ssl_check_hostname", True)
        if "ssl_min_version" in settings:
            settings["ssl_min_version"] = int(settings["ssl_min_version"])
    relax_option = "ssl_exclude_verify_flags"  # redis-py 7.0 and later; see `election.stores.access.tls_context`
    if parts.scheme == "rediss" and relax_option in inspect.signature(SSLConnection).parameters:
        settings[relax_option] = [ssl.VERIFY_X509_STRICT]
    return RedisRegister(settings, timeout)
