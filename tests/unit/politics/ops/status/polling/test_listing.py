"""A store with many old locks is listed page by page, while the known groups are still polled."""

from dataclasses import replace

import pytest

from election import StoreUnavailable
from election.cell import LeaseCell
from election.locks.rules import SHARERS_KEY
from election.record import State, decode
from election.register import PagedNames
from election.stores.memory import MemoryRegister
from politics.ops.status.polling import listing
from politics.ops.status.polling.groups import GroupPoller
from politics.peers.peer import Peer
from politics.sharding.balance import Owner
from tests.support.old_stores import age_store
from tests.support.overview import leave_locks


class PagedStore(PagedNames, MemoryRegister):
    """Lists ten names at a time. Each page takes one second on `now`."""

    seconds = 0.0
    empty_pages = 0
    fails = False

    def now(self):
        return self.seconds

    def _name_pages(self, prefix, start):
        names = MemoryRegister.names(self)
        pages = [names[first : first + 10] for first in range(0, len(names), 10)]
        for page in pages + [[]] * self.empty_pages:
            self.seconds += 1
            yield page
        if self.fails:
            raise StoreUnavailable("timed out")


@pytest.fixture
def store(monkeypatch):
    store = PagedStore()
    monkeypatch.setattr(listing, "clock", store)
    monkeypatch.setattr(listing, "BATCH_SIZE", 10)
    monkeypatch.setattr(listing, "MAX_HIDDEN_VERSIONS", 15)
    leave_locks(store, ["recent"], held=3600, ago=1)
    return store


def poller_of(store, peers=()):
    return GroupPoller(store, "", [], lambda: list(peers), few=5)


def groups(rows):
    return [row.group for row in rows]


def test_first_listing_counts_further_locks_and_later_ones_compare_versions(store, monkeypatch):
    age_store(store, 40)
    poller = poller_of(store)
    read_many = store.read_many
    read = []
    monkeypatch.setattr(store, "read_many", lambda names: read.extend(names) or read_many(names))
    for locks_read in (40, 25, 0):
        read.clear()
        assert groups(poller.poll()) == ["recent"]
        assert poller.omissions.unused == 40
        assert sum(name.startswith("order") for name in read) == locks_read
        store.seconds += 1000


def test_discovered_groups_are_shown_during_the_first_listing_and_all_during_the_next(store):
    age_store(store, 40)
    poller = poller_of(store, [Peer("mailer", "id", "web", 1)])
    for listed in (20, 40):
        assert groups(poller.poll(2)) == ["mailer"]
        assert poller.omissions.listed_so_far == listed
    for _ in range(4):
        assert groups(poller.poll(2)) == ["mailer", "recent"]
        assert (poller.omissions.listed_so_far, poller.omissions.unused) == (None, 40)
        store.seconds += 1000


def test_small_store_is_listed_in_one_poll_however_slow(store):
    poller = poller_of(store)
    assert groups(poller.poll(0)) == ["recent"]
    leave_locks(store, ["new"])
    assert groups(poller.poll(0)) == ["new", "recent"]


def test_listing_starts_again_after_a_failure(store):
    age_store(store, 40)
    poller = poller_of(store)
    store.fails = True
    poller.poll()
    assert poller.omissions.listing_failed
    store.fails = False
    assert groups(poller.poll()) == ["recent"]
    assert (poller.omissions.listing_failed, poller.omissions.unused) == (False, 40)


def test_store_shared_with_a_cache_is_listed_for_under_a_tenth_of_the_time(store):
    store.empty_pages = 2
    poller = poller_of(store)
    poller.poll()
    leave_locks(store, ["new"])
    store.seconds = 30
    assert groups(poller.poll()) == ["recent"]
    store.seconds = 40
    assert groups(poller.poll()) == ["new", "recent"]


def test_slow_reads_delay_the_next_listing_less_than_slow_pages(store, monkeypatch):
    def slow_versions(names):
        store.seconds += 100
        return [store.version(name) for name in names]

    age_store(store, 6)
    monkeypatch.setattr(store, "versions", slow_versions)
    poller = poller_of(store)
    poller.poll()
    age_store(store, 1, name="new")
    for seconds, unused in ((300, 6), (400, 7)):
        store.seconds = seconds
        poller.poll()
        assert poller.omissions.unused == unused


def test_new_member_and_removed_lock_are_noticed_between_listings(store):
    age_store(store, 10)
    peers = []
    poller = poller_of(store, peers)
    poller.poll()
    peers.append(Peer("order-3", "id", "web", 1))
    store.remove([("recent", store.version("recent"))])
    for _ in range(2):
        assert groups(poller.poll()) == ["order-3"]


@pytest.mark.parametrize("note", [{}, {SHARERS_KEY: []}], ids=["plain", "with metadata"])
def test_released_locks_stay_hidden_after_a_restart(store, monkeypatch, note):
    for name in age_store(store, 10, days=0.1):
        cell = store.read(name)
        store.swap(name, replace(decode(name, cell.data), note=note, store="old").encode(), cell.version)
    monkeypatch.setattr(store, "generation", lambda _: "new")
    assert groups(poller_of(store).poll()) == ["recent"]
    (named,) = GroupPoller(store, "", ["order-3"], list).poll()
    assert named.lease.state == "restored"


def write(store, name, state, note):
    cell = LeaseCell(store, name)
    found = store.read(name)
    version = found and found.version
    assert cell.swap(cell.record(1, state, ttl=60.0, note=note, before=None, over=version), version)


@pytest.mark.parametrize("order", [range(6), range(5, -1, -1)], ids=["first shard first", "last shard first"])
def test_shards_are_never_groups_during_their_first_elections(order):
    store = MemoryRegister()
    poller = GroupPoller(store, "", [], list)
    for shard in order:
        write(store, f"index/{shard}", State.VACANT, {})
    assert poller.poll() == []
    for shard in order:
        write(store, f"index/{shard}", State.HELD, Owner("a", shards=6).note)
        assert [row.group for row in poller.poll()] == ["index"]


def test_numbered_lease_that_is_no_shard_is_a_group():
    store = MemoryRegister()
    write(store, "order/17", State.VACANT, {})
    write(store, "order/17", State.HELD, {})
    assert [row.group for row in poller_of(store).poll()] == ["order/17"]
