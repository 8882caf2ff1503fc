"""A poll of many cells on ZooKeeper reads only those that have changed, and is still as fresh as a read."""

from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from election import Register
from election.register import BatchRegister, Swap
from election.stores.zookeeper import version_cache
from tests.support.registers import client, wait_for_cell
from tests.support.servers.proxy import Proxy
from tests.support.servers.zookeeper import ZooKeeper
from tests.support.waiting import SOON

pytestmark = pytest.mark.xdist_group("zookeeper")

JOBS = [f"shop/job é.{number}" for number in range(20)]


@pytest.fixture
def zookeeper(server_of: Callable[[str], ZooKeeper]) -> ZooKeeper:
    return server_of("zookeeper")


@pytest.fixture
def proxy(zookeeper: ZooKeeper) -> Iterator[Proxy]:
    with Proxy(zookeeper.port) as proxy:
        yield proxy


@pytest.fixture
def poller(proxy: Proxy, name: str) -> Iterator[Register]:
    with client(f"zookeeper://127.0.0.1:{proxy.port}/{name}?timeout={SOON:g}") as register:
        yield register


@pytest.fixture
def writer(zookeeper: ZooKeeper, name: str) -> Iterator[Register]:
    with client(f"{zookeeper.url}/{name}?timeout={SOON:g}") as register:
        yield register


def create(register: Register, names: list[str]) -> list[Any]:
    return register.swap_many([Swap(name, b"new", None) for name in names])


def test_only_changed_cells_are_read_again(writer: Register, poller: Register, proxy: Proxy) -> None:
    versions = create(writer, JOBS)
    for _ in range(3):
        assert poller.versions(JOBS) == versions
    assert proxy.sent(b"/cells/") == len(JOBS)
    versions[7] = writer.swap(JOBS[7], b"changed", versions[7])
    for _ in range(3):
        assert poller.versions(JOBS) == versions
    assert proxy.sent(b"/cells/") == len(JOBS) + 1


def test_next_poll_shows_each_change(writer: Register, poller: Register, proxy: Proxy) -> None:
    versions = create(writer, JOBS)
    assert poller.versions(JOBS) == versions
    proxy.delay = 0.05  # so that each event arrives during the poll
    assert writer.remove([(JOBS[0], versions[0])]) == 1
    versions[0] = None
    assert poller.versions(JOBS) == versions
    for register in (writer, writer, poller):  # the first one creates the cell again
        versions[0] = register.swap(JOBS[0], b"changed", versions[0])
        assert poller.versions(JOBS) == versions


def test_change_during_a_disconnect_is_seen(writer: Register, poller: Register, proxy: Proxy) -> None:
    versions = create(writer, JOBS)
    assert poller.versions(JOBS) == versions
    proxy.cut()
    versions[0] = writer.swap(JOBS[0], b"changed", versions[0])
    wait_for_cell(poller, JOBS[0])
    assert poller.versions(JOBS) == versions


def test_cells_beyond_the_limit_are_read_at_every_poll(
    writer: Register, poller: Register, proxy: Proxy, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(version_cache, "MAX_WATCHED_NODES", len(JOBS))
    versions = create(writer, [*JOBS, "extra"])
    poller.versions(JOBS)
    for _ in range(3):
        assert poller.versions([*JOBS, "extra"]) == versions
    assert proxy.sent(b"/cells/extra") == 3


def test_restore_is_detected_from_cached_cells(
    zookeeper: ZooKeeper, writer: Register, poller: Register, tmp_path: Path
) -> None:
    """Only the most recently used cells are compared, and a poll must count as a use although it reads nothing."""
    others = [f"lock-{number}" for number in range(BatchRegister.batch_size)]
    create(writer, others)
    versions = create(writer, JOBS)
    zookeeper.save(tmp_path / "saved")
    lost = poller.swap(JOBS[0], b"lost", versions[0])
    poller.versions(JOBS)
    poller.read_many(others)
    poller.versions(JOBS)

    zookeeper.restore(tmp_path / "saved")
    with client(f"{zookeeper.url}/{tmp_path.name}?timeout={SOON:g}") as neighbour:
        create(neighbour, others)  # so that the server's transaction IDs do not reveal the restore
    wait_for_cell(poller, JOBS[0])
    assert poller.generation(poller.versions(JOBS)[0]) != poller.generation(lost)
