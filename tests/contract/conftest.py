"""Fixtures and helpers for running the same test against every kind of store."""

import contextlib
import functools
import json
import sqlite3
import uuid
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import pytest

from election import Register, open_register
from election.clock import SystemClock
from election.stores.adapters import ADAPTERS
from election.stores.quorum import QuorumRegister, parallel
from election.stores.quorum import register as quorum
from election.stores.quorum.cells import Snapshot
from election.stores.quorum.rules import is_consistent
from election.testing import FaultyStore
from tests.released.public import SNAPSHOT
from tests.support.old_sqlite import OldConnection
from tests.support.registers import with_timeout
from tests.support.servers.kubernetes import Kubernetes
from tests.support.servers.memcached import VERSIONS, Memcached, MemcachedStores
from tests.support.servers.postgresql import PostgreSQLServer
from tests.support.stores import KINDS, Kind, StoreServer
from tests.support.waiting import SOON


def kinds(wanted: Callable[[Kind], object]) -> list[Any]:
    """Return a parameter for each kind of store that matches `wanted`, grouped so that its server starts only once."""
    return [
        pytest.param(name, marks=pytest.mark.xdist_group(name) if kind.server else ())
        for name, kind in KINDS.items()
        if wanted(kind)
    ]


def released_kinds() -> list[Any]:
    """Return a parameter for each multi-process store that the last release also supports."""
    addresses = json.loads(SNAPSHOT.read_text())["addresses"]
    schemes = {each.removeprefix("store ").partition("://")[0] for each in addresses}
    modules = {ADAPTERS[scheme].module for scheme in schemes & ADAPTERS.keys()}
    return [each for each in kinds(lambda kind: kind.shared) if each.values[0] in modules]


def each_store(wanted: Callable[[Kind], object], *more: str) -> pytest.MarkDecorator:
    """Parametrize `stores` with each kind that matches `wanted`, and with the pseudo-kinds in `more`."""
    return pytest.mark.parametrize("stores", [*kinds(wanted), *more], indirect=True)


memcached_versions = VERSIONS
"""The memcached versions that the fake server can emulate."""

with_a_server = each_store(lambda kind: kind.server and not kind.quorum)
"""Run a test with each single-server store. The test may kill, freeze and restart the server."""


@dataclass
class Stores:
    """`client` opens a new client of the store at `url`. `other` opens a client of a separate store."""

    client: Callable[[], Register]
    other: Callable[[], Register]
    url: str = ""
    server: StoreServer | None = None
    kind: Kind = field(default_factory=Kind)

    @property
    def batch_size(self) -> int:
        """A number of names that exceeds one batch."""
        if isinstance(self.server, Kubernetes):  # it does not batch writes
            return 60
        return 300 if self.server else 1100

    def through(self, port: int | None = None, timeout: float = 0.2) -> str:
        """Return the store's URL with this timeout, optionally through a proxy's `port`."""
        assert self.server
        if isinstance(self.server, Kubernetes):  # its address is in a kubeconfig
            return with_timeout(timeout, self.server.url_through(port) if port else self.server.url)
        there = f"127.0.0.1:{self.server.port}"
        assert there in self.url
        readable = "&ssl-mode=DISABLED" if self.url.startswith("mysql:") else ""  # some tests inspect the traffic
        return with_timeout(timeout, self.url.replace(there, f"127.0.0.1:{port or self.server.port}") + readable)

    def is_replicated(self, name: str) -> bool:
        """Return whether the cell is fully replicated, so that a quorum can lose any one server."""
        if not self.kind.quorum:
            return True
        with contextlib.closing(self.client()) as register:
            assert isinstance(register, QuorumRegister)
            snapshots = register.snapshots(name)
            cells = {
                place: snapshot
                for place, snapshot in enumerate(snapshots)
                if isinstance(snapshot, Snapshot) and snapshot.cell
            }
            return len(cells) == len(snapshots) and is_consistent(cells, list(cells))


@pytest.fixture
def opened() -> Iterator[Callable[[str], Register]]:
    """A function that opens a register, which is closed after the test."""
    with contextlib.ExitStack() as stack:
        yield lambda url: stack.enter_context(contextlib.closing(open_register(url)))


@pytest.fixture
def name() -> str:
    """A cell name that no other test uses."""
    return f"test {uuid.uuid4().hex}"


@pytest.fixture(scope="package")
def server_of() -> Iterator[Callable[[str], Any]]:
    """A function that returns the shared server for a kind of store. Tests must leave it running."""
    with contextlib.ExitStack() as stack:

        @functools.cache
        def server_of(name: str) -> StoreServer:
            make = KINDS[name].server if name in KINDS else functools.partial(MemcachedStores, version=name)
            assert make
            return stack.enter_context(make())

        yield server_of


@pytest.fixture
def listed(monkeypatch: pytest.MonkeyPatch) -> None:
    """Give a quorum enough time to index each name on its first write, even on a loaded host."""
    monkeypatch.setattr(quorum, "REPAIR_TIMEOUT_SECONDS", SOON)


@pytest.fixture
def no_stragglers(monkeypatch: pytest.MonkeyPatch) -> None:
    """Make a quorum wait for every server. If one misses a write, a stale swap is unknown rather than rejected."""
    monkeypatch.setattr(parallel, "STRAGGLER_WAIT_SECONDS", SOON)


@pytest.fixture(params=[*kinds(lambda _: True), "sharded", "faulty"])
def stores(
    request: pytest.FixtureRequest,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    memcached: Memcached,
    server_of: Callable[[str], Any],
) -> Iterator[Stores]:
    """Two separate stores of one kind, whose clients are closed after the test.

    Besides `KINDS`, the parameter can be "sharded" (two memcached servers), "faulty" (a fake), or an emulated memcached
    version.
    """
    kind = KINDS["memcached"] if request.param in VERSIONS else KINDS.get(request.param, Kind())
    monkeypatch.setattr(sqlite3, "connect", functools.partial(sqlite3.connect, factory=OldConnection))
    with contextlib.ExitStack() as stack:

        def opener(make: Callable[[], Register]) -> Callable[[], Register]:
            return lambda: stack.enter_context(contextlib.closing(make()))

        def made(url: str, other_url: str, server: StoreServer | None = None) -> Stores:
            one, other = (opener(functools.partial(open_register, each)) for each in (url, other_url))
            return Stores(one, other, url, server, kind)

        if request.param == "faulty":
            yield Stores(*(opener(FaultyStore(SystemClock(), hints=True).link) for _ in range(2)))
        elif request.param == "sharded":
            both = f"{memcached.url},{server_of('memcached').address}"
            yield made(with_timeout(SOON, both), with_timeout(SOON, memcached.url))
        elif kind.server:
            server: StoreServer = server_of(request.param)
            yield made(with_timeout(SOON, server.url), with_timeout(SOON, server.other_url), server)
        else:
            yield made(*(kind.url.format(folder=tmp_path, name=name) for name in ("one", "other")))


@pytest.fixture
def postgresql(server_of: Callable[[str], PostgreSQLServer]) -> PostgreSQLServer:
    """The server shared with the other contract tests. Tests must leave it running."""
    return server_of("postgresql")


@pytest.fixture
def database(postgresql: PostgreSQLServer) -> Iterator[str]:
    """A new, empty database."""
    ddl = f"db_{uuid.uuid4().hex[:8]}"
    postgresql.sql(f"CREATE DATABASE {ddl}")
    yield ddl
    postgresql.sql(f"DROP DATABASE {ddl} WITH (FORCE)")
