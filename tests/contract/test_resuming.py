"""A resumable job continues on another worker, with each store."""

import threading

from politics import Group, Retry, Scheduler, resumable
from tests.bench.election import free
from tests.contract.conftest import Stores, each_store
from tests.support.waiting import DEADLINE, until

ITEMS = [(number, 'я\0"' * number) for number in range(10)]
"""The keys grow past the size from which only their digest is stored."""


@each_store(lambda _kind: True)
def test_retry_and_rerun_continue_after_the_last_finished_item(stores: Stores, name: str) -> None:
    done = []
    is_first_worker_waiting = threading.Event()

    @resumable(lambda: ITEMS[::-1])
    def bill(item, term):
        if item == ITEMS[3] and term.attempt == 1:
            raise ConnectionError
        if item == ITEMS[9] and not is_first_worker_waiting.is_set():
            is_first_worker_waiting.set()
            term.lost.wait()
            return
        done.append(item)

    def worker() -> Scheduler:
        jobs = Scheduler(name, store=stores.client(), announce=False)
        jobs.every("1d", name="bill", at_start=True, on_error=Retry(retries=1, backoff=0.01))(bill)
        return jobs

    free(stores.client(), f"{name}/bill")
    group = Group(f"{name}/bill", store=stores.client())
    with worker():
        assert is_first_worker_waiting.wait(DEADLINE)
    progress = group.status().leases[0].progress
    assert (progress.done, progress.total) == (9, 10)
    with worker():
        until(lambda: group.status().leases[0].succeeded)
    assert done == ITEMS
    assert group.status().leases[0].progress is None


@each_store(lambda _kind: True)
def test_operator_finishes_a_failed_run_on_another_worker(stores: Stores, name: str) -> None:
    done = []

    def worker(bad_item: object) -> Scheduler:
        jobs = Scheduler(name, store=stores.client(), announce=False)

        @jobs.every("1d", at_start=True, on_error="done")
        @resumable(lambda: ITEMS)
        def bill(item, term):
            assert item != bad_item
            done.append((item, term.tick))

        return jobs

    free(stores.client(), f"{name}/bill")
    group = Group(f"{name}/bill", store=stores.client())
    with worker(bad_item=ITEMS[8]):
        (failure,) = until(group.history)
    assert failure.item.startswith("(8, ")
    with worker(bad_item=None):
        assert group.retry().wait(DEADLINE).ok
    assert done == [(item, failure.tick) for item in ITEMS]
