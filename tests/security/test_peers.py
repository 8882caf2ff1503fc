"""Forged members of a group: what they cost the store and the honest members."""

import os
import threading
import time
from collections.abc import Iterator

import pytest

from discovery.beacon import new_name
from politics import Peer, TokenWorker
from politics.peers.directory import process_directory
from politics.peers.peer import ANNOUNCEMENT_KIND, MAX_PEERS
from tests.support.packets import GROUP, announcement, packet, sender
from tests.support.servers.memcached import Memcached
from tests.support.waiting import DEADLINE, until

pytestmark = pytest.mark.one_process("network")  # some flood it, and others ask who is there

RATE = 800
"""Forged packets a second."""


def patient(server: Memcached) -> str:
    """The URL for those who wait for an answer, and do not connect again when a busy machine holds it up."""
    return f"{server.url}?timeout=10"


@pytest.fixture
def worker(own_memcached: Memcached) -> Iterator[TokenWorker]:
    """One worker, which leads and has heard its store's name."""
    elected = threading.Event()

    class Worker(TokenWorker):
        group, sticky, lease_ttl = f"herd {os.urandom(4).hex()}", True, 1.0

        def on_elected(self, term: object) -> None:
            elected.set()

    worker = Worker(store=patient(own_memcached))
    worker.start(lambda term: None)
    assert elected.wait(DEADLINE)
    until(
        lambda: process_directory().heard.count(worker.group) == 1, "itself"
    )  # or it may come after a thousand others
    yield worker
    worker.stop()


def forged(worker: TokenWorker, number: int, revision: int = 1, name: str = "") -> bytes:
    """A member of the worker's group that is on another store."""
    peer = Peer(worker.group, f"forged{number}", "mallory", number, "memcached:another")
    period = 60.0  # all are still believed when the last one comes, however long that takes
    return packet([announcement(name or new_name(ANNOUNCEMENT_KIND), peer.properties(), period, revision)], period)


def flood(packets: list[bytes]) -> None:
    """Send them evenly."""
    due = time.monotonic()
    with sender() as sock:
        for data in packets:
            sock.sendto(data, GROUP)
            # Who has been held up does not make up for it: of a burst the listener's socket would drop a part.
            due = max(due + 1 / RATE, time.monotonic() - 0.05)
            threading.Event().wait(max(0.0, due - time.monotonic()))


def test_forged_members_do_not_make_workers_ask_the_store(worker: TokenWorker, own_memcached: Memcached) -> None:
    """Each names another store, and there are 800 a second: no connection is opened, and no question asked for each."""
    until(lambda: own_memcached.ask("get politics-names") != "END", "a lease")
    before, begun = own_memcached.stats(), time.monotonic()
    flood([forged(worker, number) for number in range(2 * RATE)])
    until(lambda: len(worker.peers()) >= MAX_PEERS - 1, "the forged members")
    after = own_memcached.stats()
    grown = {key: int(after[key]) - int(before[key]) for key in ("total_connections", "cmd_get", "cmd_set")}
    assert grown["total_connections"] <= 3  # ours, for these statistics
    assert grown["cmd_get"] + grown["cmd_set"] <= 20 * (time.monotonic() - begun + 5)
    assert worker.running


def test_forged_members_of_a_group_are_bounded(worker: TokenWorker) -> None:
    """A thousand are kept, ourselves among them, whatever comes."""
    flood([forged(worker, number) for number in range(MAX_PEERS + 300)])
    until(lambda: process_directory().heard.count(worker.group) == MAX_PEERS, "the forged members")
    assert len(worker.peers()) == MAX_PEERS - 1


def test_forged_ends_of_a_term_do_not_flood_the_store(worker: TokenWorker, own_memcached: Memcached) -> None:
    """Each may mean that the lease is free, so a standby looks: fifty times a second at most."""
    standby = TokenWorker(group=worker.group, store=patient(own_memcached), lease_ttl=1.0)
    standby.start(lambda term: None)
    try:
        until(lambda: all(any(peer.store for peer in each.peers()) for each in (worker, standby)), "both to connect")
        name, before, begun = new_name(ANNOUNCEMENT_KIND), own_memcached.stats(), time.monotonic()
        flood([forged(worker, 1, revision, name) for revision in range(RATE)])
        after = own_memcached.stats()
        assert int(after["total_connections"]) - int(before["total_connections"]) <= 3
        assert int(after["cmd_get"]) - int(before["cmd_get"]) <= 60 * (time.monotonic() - begun + 2)
    finally:
        standby.stop()
