"""Cells in ZooKeeper. Each is a persistent node, with one child, whose name stands for the last write.

**No session and no ephemeral node counts for anything.** An ephemeral node lives as long as ZooKeeper believes in its
session. That may end before the lease does by the clock of its holder, or after.

**Reads may be a little old**, although each comes after a `sync`. Then a candidate waits longer, or a swap fails. No
second leader is elected: a swap lands only on the very write that it names. If a candidate finds a takeover of its own
that was not answered, that takeover has landed, and the lease counts from before it was sent.
"""

import math
import queue
import re
import uuid
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Any, NamedTuple, TypeVar
from urllib.parse import quote, unquote

from election.clock import SystemClock
from election.errors import StoreUnavailable
from election.register import Cell, Swap, lease_names, store_identity
from election.stores.ensemble import EnsembleRegister, EnsembleSettings
from election.stores.zookeeper.connection import ZooKeeperConnection, is_missing, succeeded

RANDOM = re.compile(r"[0-9a-f]{32}")

T = TypeVar("T")


class ZooKeeperVersion(NamedTuple):
    """The generation of the store, and the random name of the write.

    A transaction of ZooKeeper's can compare only the version of a node's data. That number begins at 0 whenever the
    node is created, and may come again after a restore. So each write gives the node a child with a random name, and
    deletes the child of the write that it replaces, in one transaction. If that child is gone, another write came
    first, and the transaction fails. Only a restore can bring a deleted child back.

    If somebody else has written the node, `write` is `#` and ZooKeeper's version.
    """

    generation: str
    write: str


class ZooKeeperRegister(EnsembleRegister[ZooKeeperConnection]):
    """Cells in a ZooKeeper ensemble, under the prefix in `settings`.

    The generation is the name of the one child of the node `generation`, and every swap checks it. Each new connection
    first checks whether the servers are behind what this process has seen. If so, it begins another generation.
    """

    def __init__(self, settings: EnsembleSettings) -> None:
        self._root = f"/{settings.prefix}"
        self._cells, self._kept, self._identity = (
            f"{self._root}/{each}" for each in ("cells", "generation", "identity")
        )
        self._written: dict[str, int] = {}
        super().__init__(settings)

    def _new(self, host: str, port: int) -> ZooKeeperConnection:
        return ZooKeeperConnection(host, port, self.settings)

    def _do(self, work: Callable[[ZooKeeperConnection], T], *, repeat: bool = True) -> T:
        """Return what `work` returns. With `repeat`, `work` may be done again with another server."""
        if self._forked():
            # We are a forked child. The connection and its threads belong to our parent, and the lock may be held.
            self._begin()
        with self._lock:
            if self._connection and not self._connection.client.connected:
                self._drop()
            for remaining in reversed(range(len(self.endpoints) if repeat else 1)):
                connection = self._connection or self._connect()
                try:
                    with connection.errors():
                        done = work(connection)
                    name = connection.generation
                    self._seen[name] = max(self._seen[name], connection.client.last_zxid)
                    return done
                except BaseException as exc:
                    self._drop()
                    self._turn += 1
                    if not isinstance(exc, StoreUnavailable) or exc.permanent or not remaining:
                        raise
        raise AssertionError("there is no endpoint")

    def _prepare(self, connection: ZooKeeperConnection) -> None:
        connection.open()
        with connection.errors():
            self._look(connection)

    def _look(self, connection: ZooKeeperConnection) -> None:
        """Find the generation. Begin another one if the servers may have gone back to an earlier state."""
        client = connection.client
        while True:
            list(connection.wait([client.sync_async(self._root)]))
            kept = connection.found(client.get_children_async(self._kept, include_data=True))
            if kept is None:
                for path in [*_ancestors(self._kept), self._kept, self._cells]:
                    connection.make(path)
                continue
            children, stat = kept
            name = children[0] if len(children) == 1 else ""
            if RANDOM.fullmatch(name) and not self._gone_back(connection, name):
                break
            name = uuid.uuid4().hex
            change = client.transaction()
            # If several processes do this at once, one of them succeeds.
            change.set_data(self._kept, b"", version=stat.version)
            for each in children:
                change.delete(f"{self._kept}/{each}")
            change.create(f"{self._kept}/{name}")
            if succeeded(*connection.wait([change.commit_async()])):
                break
        if name not in self._seen:
            self._written.clear()
            self._seen = dict.fromkeys(self._seen, math.inf)  # if one of these comes again, the servers were restored
        self._seen.setdefault(name, client.last_zxid)
        connection.generation, connection.since = name, SystemClock().now()

    def _gone_back(self, connection: ZooKeeperConnection, generation: str) -> bool:
        """Return whether the servers are behind what this process has seen in this generation.

        Each new session raises their count of transactions, so after a while that is no longer behind. So compare the
        cells, too.
        """
        if generation not in self._seen:
            return False
        names = list(self._written)[-self.batch_size :]
        stats = list(connection.wait([connection.client.exists_async(self._path(name)) for name in names]))
        older = (stat is None or stat.mzxid < self._written[name] for name, stat in zip(names, stats, strict=True))
        return connection.client.last_zxid < self._seen[generation] or any(older)

    def _path(self, name: str) -> str:
        """Return the path of a cell. The name is one part of it, in which a single dot would have a meaning."""
        return f"{self._cells}/{quote(name, safe=' ').replace('.', '%2E')}"

    def identity(self) -> str:
        """Return a random name that the ensemble keeps under the prefix."""

        def work(connection: ZooKeeperConnection) -> bytes:
            connection.make(self._identity, uuid.uuid4().hex.encode())
            ((data, _),) = connection.wait([connection.client.get_async(self._identity)])
            return bytes(data)

        return store_identity("zookeeper", self._do(work))

    def read(self, name: str) -> Cell | None:
        """Return the data of the node, after the server has caught up with its leader."""
        return self.read_batch([name])[0]

    def versions_batch(self, names: Sequence[str]) -> list[ZooKeeperVersion | None]:
        """Send all questions at once."""
        return [cell.version if cell else None for cell in self.read_batch(names)]

    def read_batch(self, names: Sequence[str]) -> list[Cell | None]:
        """Send all questions at once."""

        def cell(connection: ZooKeeperConnection, name: str, asked: Any) -> Cell | None:
            there = connection.found(asked)
            if there is None:
                return None
            data, stat = there
            self._written[name] = max(self._written.pop(name, 0), stat.mzxid)
            write = data[:32].decode("latin-1")
            if RANDOM.fullmatch(write):
                return Cell(data[32:], ZooKeeperVersion(connection.generation, write))
            return Cell(data, ZooKeeperVersion(connection.generation, f"#{stat.version}"))

        def work(connection: ZooKeeperConnection) -> list[Cell | None]:
            synced = connection.client.sync_async(self._cells)
            asked = [connection.client.get_async(self._path(each)) for each in names]
            list(connection.wait([synced]))
            return [cell(connection, *each) for each in zip(names, asked, strict=True)]

        return self._do(work)

    def swap_batch(self, swaps: Sequence[Swap], answers: list[ZooKeeperVersion | None]) -> None:
        """Send a transaction for each swap, all at once and none of them twice, and read all answers."""

        def work(connection: ZooKeeperConnection) -> None:
            writes = [uuid.uuid4().hex for _ in swaps]
            sent = [self._send(connection, swap, write) for swap, write in zip(swaps, writes, strict=True)]
            others = False
            for swap, write, results in zip(swaps, writes, connection.wait(sent), strict=True):
                done = succeeded(results)
                answers.append(ZooKeeperVersion(connection.generation, write) if done else None)
                if done and swap.expected:
                    self._written.pop(swap.name, 0)
                    self._written[swap.name] = results[1].mzxid
                # The first operation of each transaction checks the generation.
                others = others or is_missing(results[0])
            if others:
                self._drop()  # somebody has begun another generation, or the version is of an earlier one

        self._do(work, repeat=False)

    def _send(self, connection: ZooKeeperConnection, swap: Swap, write: str) -> Any:
        path, data, change = self._path(swap.name), write.encode() + swap.data, connection.client.transaction()
        generation, old = swap.expected or ZooKeeperVersion(connection.generation, "")
        change.check(f"{self._kept}/{generation}", -1)
        if not old:
            change.create(path, data)
        elif old.startswith("#"):
            change.set_data(path, data, version=int(old[1:]))
        else:
            change.set_data(path, data)
            change.delete(f"{path}/{old}")
        change.create(f"{path}/{write}")
        return change.commit_async()

    def remove_batch(self, cells: Sequence[tuple[str, ZooKeeperVersion]]) -> int:
        """Send a transaction for each cell, all at once. What others than us have written stays.

        If another process knows one of these cells, its next connection takes the servers for restored, and begins
        another generation. That costs one lease where nobody leads.
        """

        def send(connection: ZooKeeperConnection, name: str, version: ZooKeeperVersion) -> Any:
            change, path = connection.client.transaction(), self._path(name)
            change.check(f"{self._kept}/{version.generation}", -1)
            change.delete(f"{path}/{version.write}")
            change.delete(path)
            return change.commit_async()

        def work(connection: ZooKeeperConnection) -> int:
            ours = [(name, version) for name, version in cells if not version.write.startswith("#")]
            for name, _ in ours:
                self._written.pop(name, None)  # otherwise it would look as if the servers had gone back
            return sum(map(succeeded, connection.wait([send(connection, *each) for each in ours])))

        return self._do(work, repeat=False)

    def remembers(self, seconds: float) -> bool:
        """Return whether the present connection is that old."""
        now = SystemClock().now()

        def work(connection: ZooKeeperConnection) -> float:
            list(connection.wait([connection.client.sync_async(self._kept)]))
            return connection.since

        return now - self._do(work) >= seconds

    def names(self) -> Iterable[str]:
        """Return all names, sorted."""

        def work(connection: ZooKeeperConnection) -> list[str]:
            _, children = connection.wait(
                [connection.client.sync_async(self._cells), connection.client.get_children_async(self._cells)]
            )
            return list(children)

        return lease_names(unquote(child).encode() for child in self._do(work))

    def _stream(self) -> "_Changes":
        # On the connection that there is, since ZooKeeper allows each address only 60.
        with self._lock:
            if self._connection and not self._connection.client.connected:
                self._drop()
            return _Changes(self._connection or self._connect(), self._path)


class _Changes:
    """The names of the cells that change. A watch of ZooKeeper's tells of one change, so it is set again each time."""

    def __init__(self, connection: ZooKeeperConnection, path: Callable[[str], str]) -> None:
        self._connection, self._path = connection, path
        self._wanted = set[str]()
        self._told: queue.SimpleQueue[tuple[str, bool] | None] = queue.SimpleQueue()
        connection.client.add_listener(self._end)

    def _end(self, _: object = None) -> None:
        self._told.put(None)

    def want(self, name: str) -> None:
        """Watch this cell too. The thread that listens sets the watch."""
        self._wanted.add(name)
        self._told.put((name, False))

    def forget(self, name: str) -> None:
        """Do not set the watch of this cell again."""
        self._wanted.discard(name)

    def __iter__(self) -> Iterator[set[str] | None]:
        yield None
        known = set[str]()
        while self._connection.client.connected and (told := self._told.get()) is not None:
            name, changed = told
            if changed:
                known.discard(name)
            if name in self._wanted and name not in known:
                known.add(name)
                with self._connection.errors():
                    list(
                        self._connection.wait(
                            [self._connection.client.exists_async(self._path(name), self._teller(name))]
                        )
                    )
                yield {name}

    def _teller(self, name: str) -> Callable[[object], None]:
        return lambda _: self._told.put((name, True))

    def close(self) -> None:
        """Tell of no more changes. The connection stays, since it is not ours alone."""
        self._connection.client.remove_listener(self._end)
        self._end()


def _ancestors(path: str) -> list[str]:
    """Return the nodes above a path, the topmost first."""
    parts = path.split("/")[1:-1]
    return ["/" + "/".join(parts[:count]) for count in range(1, len(parts) + 1)]
