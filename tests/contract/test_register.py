"""The `Register` contract for every store and fake: one linearizable compare-and-swap cell per name."""

import contextlib
import gc
import os
import threading

import pytest

from election import StoreUnavailable
from election.register import Swap
from election.stores.adapters import ADAPTERS
from election.testing import RegisterContract
from tests.contract.conftest import Stores, each_store, memcached_versions
from tests.support.forks import in_fork
from tests.support.stores import KINDS
from tests.support.waiting import until

OTHER_STORE = "other"
"""Stands for the URL of a test's second store, because a fake has none."""

across_processes = each_store(lambda kind: kind.shared)


class TestBuiltInStore(RegisterContract):
    """Runs the public contract for each parameter of `stores`. Most overrides only select other stores."""

    _race_rounds = 5  # test_linearizability.py races these stores too

    # Other tests share these servers. test_faults.py, test_timeouts.py and each store's own file inject the faults.
    test_versions_do_not_return_after_a_data_loss = None
    test_remembers_and_identity_reveal_a_data_loss = None
    test_requests_to_a_frozen_store_raise_in_time = None

    @pytest.fixture(autouse=True)
    def _use_stores(self, request, stores, listed):
        self.stores = stores
        self.urls = iter([stores.url, OTHER_STORE])
        self._cells_per_batch = stores.batch_size
        if not request.node.name.startswith("test_racing"):  # those tests allow for swaps with an unknown outcome
            request.getfixturevalue("no_stragglers")

    def new_store(self):
        return next(self.urls)

    def _open_register(self, url):
        if url == self.stores.url:
            return self.stores.client()
        if url == OTHER_STORE:
            return self.stores.other()
        return super()._open_register(url)

    def test_names_lists_existing_cells(self):
        assert self.stores.client().names() is not None, "only a custom store may omit names()"
        super().test_names_lists_existing_cells()

    @each_store(lambda _: True, "sharded", "faulty", *memcached_versions)
    def test_batched_swaps_succeed_independently(self):
        super().test_batched_swaps_succeed_independently()

    @each_store(lambda _: True)
    def test_prefixes_share_no_cell_name_or_identity(self):
        super().test_prefixes_share_no_cell_name_or_identity()

    @each_store(lambda kind: kind.shared, "sharded")
    def test_store_does_not_remember_longer_than_it_has_existed(self):
        super().test_store_does_not_remember_longer_than_it_has_existed()

    @across_processes
    def test_versions_do_not_restart_in_a_new_store(self):
        super().test_versions_do_not_restart_in_a_new_store()

    @across_processes
    def test_racing_processes_lose_no_update(self):
        super().test_racing_processes_lose_no_update()

    @across_processes
    def test_swap_is_atomic_in_a_process_that_pauses(self):
        super().test_swap_is_atomic_in_a_process_that_pauses()

    @across_processes
    def test_write_of_another_process_is_visible_with_a_new_version(self):
        super().test_write_of_another_process_is_visible_with_a_new_version()


def test_every_adapter_is_covered_by_the_contract() -> None:
    modules = {adapter.module for adapter in ADAPTERS.values()}
    assert {*modules, "replicated-redis"} ^ {
        *KINDS,
        "kubernetes",
    } == set(), (  # `make kubernetes` adds its kind
        "add these to KINDS in tests/support/stores.py, or remove them there"
    )


def test_swap_many_spans_several_batches(stores: Stores, name: str) -> None:
    register = stores.client()
    versions = register.swap_many([Swap(f"{name} {n}", b"x" * 900, None) for n in range(300)])
    assert None not in versions
    swaps = [Swap(f"{name} {n}", b"%d" % n, version) for n, version in enumerate(versions)]
    assert None not in register.swap_many(swaps)
    assert register.swap_many(swaps) == [None] * 300
    cell = register.read(f"{name} 277")
    assert cell is not None
    assert cell.data == b"277"


@pytest.mark.usefixtures("no_stragglers")
def test_version_of_one_cell_is_invalid_for_another(stores: Stores, name: str) -> None:
    register = stores.client()
    one, other = register.swap(name, b"1", None), register.swap(name + " 2", b"1", None)
    assert one != other
    assert register.swap(name, b"2", other) is None


def test_shard_holds_the_cell_and_is_its_own_shard(stores: Stores, name: str) -> None:
    one, two = stores.client(), stores.client()
    assert one.swap(name, b"here", None) is not None
    shard = two.shard(name)
    assert shard.read(name).data == b"here"  # type: ignore[union-attr]
    assert shard.shard(name) is shard


def test_register_leaves_reused_file_descriptors_alone_in_a_child(stores: Stores, name: str) -> None:
    """A daemonizing child closes all files, so the numbers of our sockets get reused."""
    register = stores.client()
    register.read(name)

    def child() -> bool:
        # Garbage from earlier tests would close files, too. Its finalizers can release more, so one pass is not enough.
        while gc.collect():
            pass
        os.closerange(3, 1024)
        files = [os.open(os.devnull, os.O_RDONLY) for _ in range(200)]
        register.read(name)
        gc.collect()
        return {os.fstat(file).st_rdev for file in files} == {os.stat(os.devnull).st_rdev}

    assert in_fork(child)


def test_child_forked_during_concurrent_use_inherits_no_held_lock(stores: Stores, name: str) -> None:
    register, stop = stores.client(), threading.Event()
    register.swap(name, b"", None)

    def busy() -> None:
        while not stop.is_set():
            with contextlib.suppress(StoreUnavailable):
                register.swap(name + "busy", b"", None)
                register.close()

    def child() -> bool:
        return until(swaps)

    def swaps() -> bool:
        with contextlib.suppress(StoreUnavailable):  # another process may briefly hold a lock
            cell = register.read(name)
            return cell is not None and register.swap(name, b"", cell.version) is not None
        return False

    threads = [threading.Thread(target=busy) for _ in range(2)]
    for thread in threads:
        thread.start()
    try:
        assert all(in_fork(child) for _ in range(5)), "does the child inherit a lock? See `Register` and `ProcessLocal`"
    finally:
        stop.set()
        for thread in threads:
            thread.join()
