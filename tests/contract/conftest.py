"""Every kind of register, behind one shape: `stores` makes clients that share their cells."""

import contextlib
import functools
import json
import sqlite3
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import pytest

from election import Register, open_register
from election.clock import SystemClock
from election.stores import ADAPTERS
from election.stores.quorum import QuorumRegister
from election.stores.quorum import register as quorum
from election.stores.quorum.cells import Sight
from election.stores.quorum.rules import is_consistent
from election.testing import FaultyStore
from tests.released.public import SNAPSHOT
from tests.support.old_sqlite import OldConnection
from tests.support.servers.memcached import VERSIONS, Memcached, MemcachedStores
from tests.support.stores import KINDS, Kind, StoreServer
from tests.support.waiting import SOON


def kinds(wanted: Callable[[Kind], object]) -> list[Any]:
    """Return a parameter for each kind of store of which `wanted` is true. One process of tests starts its server."""
    return [
        pytest.param(name, marks=pytest.mark.one_process(name) if kind.server else ())
        for name, kind in KINDS.items()
        if wanted(kind)
    ]


def released_kinds() -> list[Any]:
    """Return a parameter for each kind of store that several processes can use, the last released version too."""
    addresses = json.loads(SNAPSHOT.read_text())["addresses"]
    modules = {ADAPTERS.get(each.removeprefix("store ").partition("://")[0]) for each in addresses}
    return [each for each in kinds(lambda kind: kind.shared) if each.values[0] in modules]


def each_store(wanted: Callable[[Kind], object], *more: str) -> pytest.MarkDecorator:
    """Run a test with each kind of store of which `wanted` is true, and with `more`: see `stores`."""
    return pytest.mark.parametrize("stores", [*kinds(wanted), *more], indirect=True)


memcached_versions = VERSIONS
"""A few tests run with imitations of these versions of memcached, too."""

with_a_server = each_store(lambda kind: kind.server and not kind.quorum)
"""Run a test with each store that has one server, which the test may kill, freeze and start again."""


@dataclass
class Stores:
    """`client` opens one more client of one store, which has the `url`; `other` opens a client of another one."""

    client: Callable[[], Register]
    other: Callable[[], Register]
    url: str = ""
    server: StoreServer | None = None
    kind: Kind = field(default_factory=Kind)

    @property
    def batch_size(self) -> int:
        """More names than one question to the store can have."""
        return 300 if self.server else 1100

    def through(self, port: int | None = None, timeout: float = 0.2) -> str:
        """Return the URL of the same store, with a timeout, through this port of a proxy if there is one."""
        assert self.server
        there = f"127.0.0.1:{self.server.port}"
        assert there in self.url
        readable = "&ssl-mode=DISABLED" if self.url.startswith("mysql:") else ""  # for tests that read what is sent
        return within(timeout, self.url.replace(there, f"127.0.0.1:{port or self.server.port}") + readable)

    def is_whole(self, name: str) -> bool:
        """Return whether one of the servers may go: each server of a quorum has the cell, and knows the others."""
        if not self.kind.quorum:
            return True
        with contextlib.closing(self.client()) as register:
            assert isinstance(register, QuorumRegister)
            sights = register.sights(name)
            cells = {place: sight for place, sight in enumerate(sights) if isinstance(sight, Sight) and sight.cell}
            return len(cells) == len(sights) and is_consistent(cells, list(cells))


def within(timeout: float, url: str) -> str:
    """Return the URL with so many seconds for each answer."""
    return f"{url}{'&' if '?' in url else '?'}timeout={timeout:g}"


@contextlib.contextmanager
def client(url: str) -> Iterator[Register]:
    """A register that is closed at the end. It waits as long as a busy machine needs, unless the URL says how long."""
    with contextlib.closing(open_register(url if "timeout=" in url else within(SOON, url))) as register:
        yield register


@pytest.fixture(scope="package")
def server_of() -> Iterator[Callable[[str], Any]]:
    """Return the server of a kind of store. All tests of this folder share it: they leave it running."""
    with contextlib.ExitStack() as stack:

        @functools.cache
        def server_of(name: str) -> StoreServer:
            make = KINDS[name].server if name in KINDS else functools.partial(MemcachedStores, version=name)
            assert make
            return stack.enter_context(make())

        yield server_of


@pytest.fixture
def listed(monkeypatch: pytest.MonkeyPatch) -> None:
    """A quorum lists each name with its first write, and not with a later one if a busy machine answers late."""
    monkeypatch.setattr(quorum, "REPAIR_LIMIT", SOON)


@pytest.fixture(params=[*kinds(lambda _: True), "sharded", "faulty"])
def stores(
    request: pytest.FixtureRequest,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    memcached: Memcached,
    server_of: Callable[[str], Any],
) -> Iterator[Stores]:
    """Two separate stores of one kind, and clients of them that are closed after the test.

    Beside the kinds in `KINDS` there are "sharded", a store of two memcacheds, "faulty", a fake, and the versions of
    memcached of which there is an imitation.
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
            yield made(within(SOON, both), within(SOON, memcached.url))
        elif kind.server:
            server: StoreServer = server_of(request.param)
            yield made(within(SOON, server.url), within(SOON, server.other_url), server)
        else:
            yield made(*(kind.url.format(folder=tmp_path, name=name) for name in ("one", "other")))
