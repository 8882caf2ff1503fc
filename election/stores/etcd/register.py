"""A register in etcd. A swap is a transaction that compares a key's revision."""

import math
import uuid
from base64 import b64decode
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import TypeVar

from election.clock import SystemClock
from election.errors import StoreUnavailable
from election.register import Cell, Swap, lease_names, store_identity
from election.stores.ensemble import EnsembleRegister, EnsembleSettings
from election.stores.etcd.connection import EtcdConnection, NotDone
from election.stores.etcd.generation import Generation, bound, parse_generation, restored
from election.stores.etcd.operations import (
    Json,
    all_below,
    base64,
    compare,
    delete,
    found,
    key_range,
    put,
    revision,
    transaction,
)
from election.stores.idle_connection import LastUse
from election.stores.notifications import HintStream

NEVER = -1
"""A revision that no key has, so a comparison with it fails."""

Version = tuple[str, int]
T = TypeVar("T")


class EtcdRegister(EnsembleRegister[EtcdConnection]):
    """Stores cells in an etcd cluster, under the prefix in `settings`.

    A version is (generation, revision of the key's last write). Revisions are cluster-wide, a transaction writes a key
    at most once, and a recreated key gets a later revision, so versions never repeat within a generation.

    Every transaction, including reads, compares the `generation` key, so a new generation applies to all clients. Each
    new connection checks whether one is needed (see `generation.py`). A restore stops every member and so breaks every
    connection, which means that no client can use a restored cluster before that check.
    """

    batch_size = 100  # operations in one transaction: etcd rejects more than 128

    def __init__(self, settings: EnsembleSettings) -> None:
        self._cells, self._kept = f"{settings.prefix}/cells/", f"{settings.prefix}/generation"
        self._last_use = LastUse()
        super().__init__(settings)

    def _new(self, host: str, port: int) -> EtcdConnection:
        return EtcdConnection(host, port, self.settings)

    def _do(
        self,
        operations: Callable[[str], Sequence[Json]],
        parse: Callable[[EtcdConnection, Json], T],
        *,
        repeat: bool = True,
    ) -> T:
        """Run a transaction in the current generation and return its parsed response.

        Args:
            operations: Builds the transaction's operations from the generation's name.
            parse: Builds the result from the connection and the response.
            repeat: Whether to retry on another member when the outcome is unknown.
        """
        if self._forked():
            # The connection belongs to the parent, and the inherited lock may never be released.
            self._begin()
        with self._lock:
            if self._last_use.is_over(lambda: False):  # urllib3 detects a closed connection itself
                self._drop()
            for remaining in reversed(range(len(self.endpoints) + 1)):
                connection = self._connection or self._connect()
                name, value = connection.generation.name, connection.generation.dump()
                try:
                    answer = connection.transact([compare(self._kept, value=value)], operations(name))
                    with connection.errors():
                        if answer.get("succeeded"):
                            self._seen[name] = max(self._seen[name], revision(answer))
                            return parse(connection, answer)
                    self._drop()  # another client started a new generation, so the transaction had no effect
                except StoreUnavailable as exc:
                    self._drop()
                    if isinstance(exc, NotDone) and remaining and not exc.permanent:
                        continue
                    self._turn += 1
                    if remaining <= 1 or exc.permanent or not repeat:  # at most one timeout per member
                        raise
                except BaseException:
                    # Includes Ctrl-C: a response still in flight must not be mistaken for the next one.
                    self._drop()
                    raise
        raise StoreUnavailable("etcd cannot be used: other clients keep replacing this store's `generation` key")

    def _prepare(self, connection: EtcdConnection) -> None:
        connection.sign_in()
        while True:
            answer = connection.transact([], [key_range(self._kept)])
            with connection.errors():
                value, mod = found(answer["responses"][0]["response_range"]) or (None, 0)
            kept, first, second = parse_generation(value), connection.look(), connection.look()
            if kept and not restored(kept, first, second, self._seen.get(kept.name, 0)):
                break
            kept = Generation(uuid.uuid4().hex, second.cluster, bound(first, second))
            if connection.transact([compare(self._kept, mod=mod)], [put(self._kept, kept.dump())]).get("succeeded"):
                break
        if kept.name not in self._seen:
            self._seen = dict.fromkeys(self._seen, math.inf)  # seeing one of these again means a restore
        self._seen.setdefault(kept.name, second.revision)
        connection.generation, connection.since = kept, SystemClock().now()

    def identity(self) -> str:
        """Return a random ID stored under the prefix."""
        key, name = f"{self.settings.prefix}/identity", uuid.uuid4().hex.encode()
        make = transaction([compare(key, mod=0)], [put(key, name)], [key_range(key)])

        def parse(_: EtcdConnection, answer: Json) -> bytes:
            done = answer["responses"][0]["response_txn"]
            there = None if done.get("succeeded") else found(done["responses"][0]["response_range"])
            return there[0] if there else name

        return store_identity("etcd", self._do(lambda _: [make], parse))

    def read(self, name: str) -> Cell | None:
        """Return the cell, or None if it does not exist. The read is linearizable."""
        return self.read_batch([name])[0]

    def read_batch(self, names: Sequence[str]) -> list[Cell | None]:
        """Read the cells in one transaction."""
        cells, generation = self._ranges(names, keys_only=False)
        return [Cell(each[0], (generation, each[1])) if each else None for each in cells]

    def versions_batch(self, names: Sequence[str]) -> list[Version | None]:
        """Read the versions in one transaction."""
        cells, generation = self._ranges(names, keys_only=True)
        return [(generation, each[1]) if each else None for each in cells]

    def _ranges(self, names: Sequence[str], *, keys_only: bool) -> tuple[list[tuple[bytes, int] | None], str]:
        def parse(connection: EtcdConnection, answer: Json) -> tuple[list[tuple[bytes, int] | None], str]:
            return [found(each["response_range"]) for each in answer["responses"]], connection.generation.name

        return self._do(lambda _: [key_range(self._cells + name, keys_only=keys_only) for name in names], parse)

    def swap_batch(self, swaps: Sequence[Swap], answers: list[Version | None]) -> None:
        """Run the swaps as independent nested transactions, which cost one log entry and one disk sync in total."""
        some: dict[str, Swap] = {}
        for each in swaps:
            if each.name in some:
                break  # a transaction may write a key only once
            some[each.name] = each

        def operation(generation: str, swap: Swap) -> Json:
            key = self._cells + swap.name
            return transaction([_unchanged(key, swap.expected or (generation, 0), generation)], [put(key, swap.data)])

        def parse(connection: EtcdConnection, answer: Json) -> list[Version | None]:
            version = connection.generation.name, revision(answer)
            done = [each["response_txn"].get("succeeded") for each in answer["responses"]]
            return [version if each else None for each in done]

        answers += self._do(lambda name: [operation(name, swap) for swap in some.values()], parse, repeat=False)

    def remove_batch(self, cells: Sequence[tuple[str, Version]]) -> int:
        """Run the deletions as independent nested transactions."""

        def operation(generation: str, name: str, version: Version) -> Json:
            key = self._cells + name
            return transaction([_unchanged(key, version, generation)], [delete(key)])

        def parse(_: EtcdConnection, answer: Json) -> int:
            return sum(bool(each["response_txn"].get("succeeded")) for each in answer.get("responses", ()))

        return self._do(lambda now: [operation(now, *each) for each in cells], parse, repeat=False)

    def remembers(self, seconds: float) -> bool:
        """Return whether the connection is `seconds` old. A restore would have broken it."""
        now = SystemClock().now()
        return now - self._do(lambda _: [key_range(self._kept)], lambda connection, _: connection.since) >= seconds

    def names(self) -> Iterable[str]:
        """Return all lease names, sorted."""

        def parse(_: EtcdConnection, answer: Json) -> list[bytes]:
            return [b64decode(each["key"]) for each in answer["responses"][0]["response_range"].get("kvs", ())]

        keys = self._do(lambda _: [key_range(self._cells, keys_only=True, below=True)], parse)
        return lease_names(key.removeprefix(self._cells.encode()) for key in keys)

    def _stream(self) -> "_Changes":
        connection = self._next()
        try:
            connection.sign_in()
        except BaseException:
            connection.close()
            raise
        return _Changes(connection, self._cells)


def _unchanged(key: str, version: Version, generation: str) -> Json:
    """Return the condition that a key still has `version` in the current `generation`."""
    return compare(key, mod=version[1] if version[0] == generation else NEVER)


class _Changes(HintStream):
    """Streams the names of changed cells from a watch on `prefix`.

    Names that start with a tab are excluded, because `discovery.board` writes those cells constantly.
    """

    def __init__(self, connection: EtcdConnection, prefix: str) -> None:
        self._connection, self._prefix = connection, prefix

    def __iter__(self) -> Iterator[set[str] | None]:
        request = {"create_request": all_below(self._prefix) | {"key": base64(self._prefix + "\n")}}
        for said in self._connection.stream("/watch", request):
            with self._connection.errors():
                result = said["result"]
                if result.get("canceled"):
                    return
                keys = [b64decode(event["kv"]["key"]) for event in result.get("events", ())]
            yield {key.decode(errors="replace").removeprefix(self._prefix) for key in keys} if keys else None

    def close(self) -> None:
        """End the watch."""
        self._connection.cut()
        self._connection.close()
