"""The commands for a Redis master. A Lua script does the compare-and-swap and publishes a change notification.

With `replicas=`, a response counts only once a majority of the servers has confirmed that this one is their master.

redis-py also sends `CLIENT SETINFO`, and ignores the error if the ACL forbids it.
"""

import contextlib
import hashlib
import itertools
import math
import os
from collections.abc import Callable, Iterable, Iterator, Sequence
from operator import methodcaller
from typing import Any

from redis.connection import Connection
from redis.exceptions import NoScriptError, ResponseError

from election.clock import SystemClock
from election.record import MAX_CELL_BYTES, claimable_pattern
from election.register import LockClaim, Swap
from election.runtime.forks import ProcessLocal
from election.stores.connections.connection_holder import ConnectionHolder
from election.stores.connections.replies import Replies, Steps, finish
from election.stores.redis.claims import CLAIM_SCRIPT, CLAIM_SHA
from election.stores.redis.connection import ERRORS, format_address
from election.stores.redis.server_state import (
    STATE_SECTIONS,
    RedisState,
    ReplicaCount,
    check_confirmed,
    count_replicas,
    generation_alias,
    has_state_sections,
    parse_state,
    required_acks,
)
from election.stores.redis.undeclared_replicas import check_undeclared_replicas

PREFIX = b"politics:"
"""Prefix of every key and channel. The bare prefix is the key that holds the store's identity."""
VERSION_BYTES = 16
"""Length of the hexadecimal version at the start of each value."""
BARRIER_KEY = PREFIX + b"\tbarrier"
"""Written between a read and its `WAIT`, which only waits for the connection's own writes."""
ALIAS_MAX_AGE_SECONDS = 1.0
"""For how long `generation_alias` reuses its result, so that a report on many records costs one request."""
CHUNKS_PER_WRITE = 10
"""redis-py packs a pipeline into chunks of 6 kB. After each write, a thread in a busy process must wait for the GIL."""
GENERATION_CHECK_SECONDS = 1.0
"""The shortest time between two checks of the generation that reads cause. A record of an old one can stay for long."""

# KEYS[1] is the cell's key. ARGV[1] is the expected replication ID, ARGV[2] the expected version and ARGV[3] the new
# value. Bytes 0 to 15 of a value are its version. Character 10 of a key is the first one after `PREFIX`.
#
# - A connection survives its server becoming a replica and then a master with different data, so every swap also
#   compares the replication ID.
# - PUBLISH comes first so that nothing is written if the ACL forbids it. Subscribers get it after the script finishes.
# - Names that start with a tab are not published, because announcements rewrite those cells constantly.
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
SWAPPED = 1
ROLE_CHANGED = -1
"""Responses of `SWAP_SCRIPT`. It returns 0 if the version differs."""
SWAP_SHA = hashlib.sha1(SWAP_SCRIPT, usedforsecurity=False).hexdigest().encode()

Version = tuple[str, bytes]
"""(generation, value version). Value versions are random, so they never repeat, even after a rollback."""


class _Holder(ConnectionHolder[Connection]):
    replies: Replies
    """Set with each new connection."""

    def __init__(self) -> None:
        super().__init__(_is_readable, methodcaller("disconnect"), refusals=(ResponseError,))


class MasterConnection:
    """The commands that are sent to the server, over one connection per process."""

    def __init__(
        self,
        settings: dict[str, Any],
        replicas: int | None,
        new_connection: Callable[[], Connection],
        *,
        volatile_evictions: bool,
    ) -> None:
        self._settings = settings
        self._replicas = replicas or 0
        self._are_replicas_declared = replicas is not None
        self._volatile_evictions = volatile_evictions
        self._new_connection = new_connection
        self._timeout: float = settings["socket_timeout"]
        self._clock = SystemClock()
        self.holder = ProcessLocal(_Holder, keep_inherited=False)
        self.observed: tuple[RedisState, float] = RedisState("", b"", None), 0.0
        """The server's state, and when it was first observed. Each new connection calls `refresh_state` to set it."""
        self.replica_count = ReplicaCount(0, 0)
        """The number of replicas when the state was last refreshed."""
        self._reports_latencies = False
        self._has_short_info_failed = False
        self._alias = ""
        self._alias_expires = -math.inf
        self._next_generation_check = -math.inf

    @property
    def state(self) -> RedisState:
        """The state that was last observed. Its generation is empty until the server has first responded."""
        return self.observed[0]

    @property
    def replies(self) -> Replies:
        """The replies that the sender's batches are waiting for."""
        return self.holder.get().replies

    def use[T](self, work: Callable[..., T], *args: Any) -> T:
        """Return `work(*args)` under the lock, connecting if needed."""
        holder = self.holder.get()
        with holder.queue, holder.queue.outcomes:
            try:
                holder.disconnect_if_dead()
                if holder.connection is None:
                    holder.connection = self._new_connection()
                    holder.connection.connect()
                    holder.replies = Replies(holder.connection._sock, self._timeout, holder.connection.can_read)
                    self.refresh_state()
                    self._send([(b"SCRIPT", b"LOAD", SWAP_SCRIPT), (b"SCRIPT", b"LOAD", CLAIM_SCRIPT)])
                return work(*args)
            except BaseException:  # includes error replies, since the server may have become a replica
                holder.disconnect()
                raise

    def close(self) -> None:
        """Close the connection, if this process opened it. The next `use` reconnects."""
        holder = self.holder.peek()
        if holder:
            holder.close()

    def pipeline(self, commands: Sequence[tuple[bytes, ...]]) -> list[Any]:
        """Pipeline `commands` and return their responses. With replicas, raise unless a majority confirms them.

        Reads need this too. Otherwise a candidate on a deposed master would find its own takeover, and adopt it.
        """
        if not self._replicas:
            return self._send(commands)
        *found, _, replication = self._confirm([*commands, (b"SET", BARRIER_KEY, b""), (b"INFO", b"replication")])
        if b"master_replid:" + self.state.replid not in replication:
            raise ConnectionError("its role has just changed")
        return found

    def _confirm(self, commands: Sequence[tuple[bytes, ...]]) -> list[Any]:
        """Like `_send`, but raise unless enough replicas acknowledge the writes, and none has attached meanwhile."""
        wait_ms = math.ceil(1000 * self._timeout / 2)  # the response must arrive within the socket timeout
        wait = (b"WAIT", b"%d" % required_acks(self._replicas), b"%d" % wait_ms)
        *found, acks, stats = self._send([*commands, wait, (b"INFO", b"stats")])
        check_confirmed(self.state, self._replicas, acks, stats)
        return found

    def _send(self, commands: Sequence[tuple[bytes, ...]]) -> list[Any]:
        """Pipeline `commands` and return their responses."""
        return list(finish(self._post(commands)))

    def _post(self, commands: Sequence[tuple[bytes, ...]]) -> Steps[Iterable[Any]]:
        """Pipeline `commands`, pause, and return their responses. The caller must take all of them."""
        return self.replies.expect(self._stream(commands))

    def _pipeline_steps(self, commands: Sequence[tuple[bytes, ...]]) -> Steps[Iterable[Any]]:
        """Like `pipeline`. It pauses only without replicas, because their `WAIT` holds up the connection."""
        if self._replicas:
            return self.pipeline(commands)
        return (yield from self._post(commands))

    def _stream(self, commands: Sequence[tuple[bytes, ...]]) -> Iterator[Any]:
        """Send `commands` now, and return an iterator that reads their responses."""
        connection = self.holder.get().connection
        assert connection is not None
        writes = itertools.batched(connection.pack_commands(commands), CHUNKS_PER_WRITE, strict=False)
        connection.send_packed_command([b"".join(chunks) for chunks in writes])
        return self._receive(connection, len(commands))

    def _receive(self, connection: Connection, count: int) -> Iterator[Any]:
        """Yield each response as it arrives.

        Error responses are raised, except `NoScriptError`, which is yielded for `_run_scripts` to handle.
        """
        # The socket timeout applies to each response; this deadline bounds the whole pipeline.
        deadline = self._clock.now() + 2 * self._timeout
        for _ in range(count):
            try:
                response = connection.read_response()
            except NoScriptError as error:
                response = error
            yield response
            if self._clock.now() > deadline:
                raise TimeoutError("timed out")

    def remove(self, cells: Sequence[tuple[str, Version]]) -> int:
        """Delete the unchanged cells and return how many were deleted."""
        state = self.state
        scripts = [
            (b"EVALSHA", SWAP_SHA, b"1", cell_key(name), state.replid, version, b"")
            for name, (generation, version) in cells
            if generation == state.generation
        ]
        answers = list(_run_scripts(scripts, self.pipeline(scripts), self.pipeline))
        if ROLE_CHANGED in answers:
            self.holder.get().disconnect()  # the next request reconnects, and learns the new generation
        return answers.count(SWAPPED)

    def refresh_state(self) -> None:
        """Ask the server for its state, and update `observed` and `replica_count`."""
        info = self._read_state_info()
        state = parse_state(info, self._settings["db"], self._replicas, volatile_evictions=self._volatile_evictions)
        self.replica_count = count_replicas(info)
        if not self._are_replicas_declared:
            check_undeclared_replicas(address_in(self._settings), self.replica_count.listed)
        earlier, observed_since = self.observed
        if not state.continues(earlier):
            observed_since = self._clock.now()
        self.observed = state, observed_since

    def _read_state_info(self) -> bytes:
        """Return an `INFO` response for `parse_state`.

        Since Redis 7, `INFO all` computes latency percentiles, which is slow, and `INFO` accepts a list of sections.
        But a proxy may reject that list, return only its first section or hang up, so one failure ends its use.
        """
        if self._reports_latencies and not self._has_short_info_failed:
            self._has_short_info_failed = True  # stays set after any exception
            with contextlib.suppress(ResponseError):
                info = self._info(*STATE_SECTIONS)
                if has_state_sections(info):
                    self._has_short_info_failed = False
                    return info
        info = self._info(b"all")
        self._reports_latencies = b"# Latencystats" in info
        return info

    def _info(self, *sections: bytes) -> bytes:
        (response,) = self._send([(b"INFO", *sections)])
        return response if isinstance(response, bytes) else b""

    def measure_lossless_seconds(self) -> float | None:
        """Refresh the state, and return a lower bound on how long the server has lost no data. None if unknown."""
        old_generation = self.state.generation
        asked_at = self._clock.now()
        self.refresh_state()
        state, observed_since = self.observed
        if state.generation != old_generation:
            # Its replication has changed, as in a failover. The next request reconnects, and asks any Sentinels again.
            self.holder.get().disconnect()
            return None
        if self._replicas:
            self.pipeline([])  # confirms that it is still the master: a deposed one knows nothing about recent writes
        if state.losses is None:  # without its counters, a loss would not change the state
            return None
        if state.may_be_flushing:
            return None
        return asked_at - observed_since

    def check_generation(self) -> None:
        """Ask the server whether its generation has changed, unless that was done very recently."""
        now = self._clock.now()
        if now >= self._next_generation_check:
            self._next_generation_check = now + GENERATION_CHECK_SECONDS
            self.measure_lossless_seconds()  # called only because it refreshes the state

    def fingerprint(self) -> tuple[str, float]:
        """Implement `RedisRegister.loss_fingerprint`."""
        lossless_seconds = self.measure_lossless_seconds()
        if lossless_seconds is None:
            return "", 0.0
        return self.state.fingerprint, lossless_seconds

    def alias(self) -> str:
        """Implement `RedisRegister.generation_alias`."""
        if self._clock.now() >= self._alias_expires:
            (info,) = self._send([(b"INFO", b"all")])
            self._alias = generation_alias(info, self._settings["db"], self._replicas)
            self._alias_expires = self._clock.now() + ALIAS_MAX_AGE_SECONDS
        return self._alias

    def ranges(self, names: Sequence[str], end: int) -> Steps[tuple[str, list[bytes]]]:
        """Return the generation and the first `end` bytes of each value. Missing values are empty."""
        last = b"%d" % (end - 1)
        generation = self.state.generation
        values = yield from self._pipeline_steps([(b"GETRANGE", cell_key(name), b"0", last) for name in names])
        return generation, list(values)

    def claim(self, claims: Sequence[LockClaim]) -> Steps[tuple[str, list[bytes]]]:
        """Pipeline the claims, and return the generation and each value afterwards. Missing values are empty."""
        state = self.state
        fingerprint = state.fingerprint
        pattern = claimable_pattern(state.generation).encode()
        last_byte = b"%d" % (VERSION_BYTES + MAX_CELL_BYTES)
        values = [version + claim.data for version, claim in zip(_new_versions(len(claims)), claims, strict=True)]
        scripts: list[tuple[bytes, ...]] = []
        for claim, value in zip(claims, values, strict=True):
            replid = state.replid if claim.record.store == state.generation else b"?"  # no server has that one
            loss_fields = state.loss_fields if fingerprint and claim.fingerprint == fingerprint else b""
            arguments = replid, value, b"%d" % claim.record.fence, pattern, loss_fields, last_byte
            scripts.append((b"EVALSHA", CLAIM_SHA, b"1", cell_key(claim.name), *arguments))
        first_responses = yield from self._pipeline_steps(scripts)
        responses = zip(_run_scripts(scripts, first_responses, self.pipeline, CLAIM_SCRIPT), values, strict=True)
        return state.generation, [value if response == SWAPPED else response for response, value in responses]

    def swap(self, swaps: Sequence[Swap], answers: list[Version | None]) -> Steps[None]:
        """Pipeline the swaps, and append their results one by one. An error leaves the remaining outcomes unknown."""
        state = self.state
        scripts: list[tuple[bytes, ...]] = []
        versions: list[Version | None] = []  # what each swap writes, or None if it is not sent
        for (name, data, expected), new in zip(swaps, _new_versions(len(swaps)), strict=True):
            generation, old = expected or (state.generation, b"")
            if generation == state.generation:
                scripts.append((b"EVALSHA", SWAP_SHA, b"1", cell_key(name), state.replid, old, new + data))
                versions.append((generation, new))
            else:
                versions.append(None)

        if not scripts:
            responses: Iterator[Any] = iter(())
        elif self._replicas:
            # No response counts until a majority has confirmed it. Unlike a read, a successful swap is its own barrier,
            # and has checked the replication ID.
            responses = _run_scripts(scripts, self._confirm(scripts), self._confirm)
        else:
            responses = _run_scripts(scripts, (yield from self._post(scripts)), self._send)
        role_changed = False
        for version in versions:
            response = next(responses) if version else None  # only the swaps that were sent have one
            if response == ROLE_CHANGED:
                role_changed = True
            answers.append(version if response == SWAPPED else None)
        if role_changed:
            if self.replies:
                raise ConnectionError("its role has just changed")  # this fails the other batches in flight
            self.holder.get().disconnect()  # the next request reconnects, and learns the new generation


def _run_scripts(
    scripts: Sequence[tuple[bytes, ...]],
    first_responses: Iterable[Any],
    send: Callable[[Sequence[tuple[bytes, ...]]], Iterable[Any]],
    source: bytes = SWAP_SCRIPT,
) -> Iterator[Any]:
    """Yield the responses to calls of the script `source`, in order. If the server has lost the script, load it once.

    Args:
        scripts: The `EVALSHA` commands.
        first_responses: Their responses.
        send: Pipelines commands and returns their responses. With replicas, it must have a majority confirm them.
    """
    # 1. Yield the responses up to the first `NOSCRIPT`, and read all the others before anything else is sent.
    held_back: list[Any] = []
    for response in first_responses:
        if held_back or isinstance(response, NoScriptError):
            held_back.append(response)
        else:
            yield response
    if not held_back:
        return

    # 2. Send only the calls that did not run. Another client may have loaded the script midway, and a swap that has run
    # would now be reported as lost. The first pipeline's `WAIT` does not cover these writes, so use `send` again.
    calls = zip(scripts[-len(held_back) :], held_back, strict=True)
    not_run = [script for script, response in calls if isinstance(response, NoScriptError)]
    _sha, *second_responses = send([(b"SCRIPT", b"LOAD", source), *not_run])

    # 3. Put their responses in the places of the refusals.
    for response in held_back:
        if isinstance(response, NoScriptError):
            response = second_responses.pop(0)
        if isinstance(response, NoScriptError):  # the scripts were flushed again
            raise response
        yield response


def _new_versions(count: int) -> list[bytes]:
    """Return random value versions. They share one system call, which gives up the GIL."""
    digits = os.urandom(count * VERSION_BYTES // 2).hex().encode()
    return [digits[start : start + VERSION_BYTES] for start in range(0, len(digits), VERSION_BYTES)]


def _is_readable(connection: Connection) -> bool:
    try:
        return connection.can_read(0)
    except ERRORS:  # it was closed
        return True


def cell_key(name: str) -> bytes:
    """Return the key of the cell `name`."""
    return PREFIX + name.encode()


def address_in(settings: dict[str, Any]) -> str:
    """Return the address in a connection's settings, for messages."""
    return settings.get("path") or format_address(settings.get("host", "localhost"), settings.get("port", 6379))
