"""Retries and dead-lettering of failed feed items."""

import json
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from typing import Any

import pytest

from election import StoreUnavailable, open_register
from election.record import MAX_RECORD_BYTES
from election.testing import FakeClock, FaultyStore
from politics.sharing.assignment_table import FIRST_RETRY_SECONDS, ItemOutcome, first_fence
from politics.sharing.feeds.attempts import (
    MAX_ERROR_BYTES,
    AttemptState,
    ItemAttempts,
    decode_attempts,
    describe_error,
    truncate_error,
)
from politics.sharing.feeds.coordinator import MAX_POSITION_BYTES
from politics.sharing.feeds.failure_store import FailureStore, failure_record_name
from politics.sharing.feeds.streaming_table import StreamingTable
from politics.sharing.progress import Progress

pytestmark = pytest.mark.slow

TIMEOUT = 60.0


def table(loops: str, items: int = 1, attempts: int = 3) -> StreamingTable:
    """A table whose loops predate its feeder."""
    made = StreamingTable(Progress(), size=0, fence=first_fence(1), timeout=TIMEOUT, now=0.0, attempts=attempts)
    for loop in loops:
        made.join(loop, f"{loop}:1", {}, 0.0)
    while made.size < items:
        assert made.grow(items)
    return made


def fail(items_table: StreamingTable, loop: str, now: float) -> ItemAttempts:
    """Fail the one ready item on a loop."""
    (assignment,) = items_table.assign(loop, 1, now)
    assert items_table.accept(loop, assignment.number, assignment.fence)
    history = items_table.with_failure(assignment.number, loop, "host:1", "ValueError", None)
    items_table.settle(history, now)
    return history


def test_failing_item_is_dead_lettered_after_growing_backoffs() -> None:
    items_table = table("ab")
    fail(items_table, "a", 0.0)
    assert (
        items_table.assign("b", 1, 0.9 * FIRST_RETRY_SECONDS)
        == items_table.assign("a", 1, 1.9 * FIRST_RETRY_SECONDS)
        == []
    )
    fail(items_table, "b", FIRST_RETRY_SECONDS)
    assert items_table.assign("a", 1, 2.9 * FIRST_RETRY_SECONDS) == []
    history = fail(items_table, "a", 3 * FIRST_RETRY_SECONDS)
    assert (history.state, history.attempts, items_table.dead_letters, items_table.all_done) == (
        AttemptState.DEAD_LETTERED,
        3,
        1,
        True,
    )


def test_nothing_is_dead_lettered_until_another_item_succeeds() -> None:
    """A database restart makes every item fail."""
    items_table = table("ab", items=3)
    for now in (0.0, 10.0, 20.0, 30.0):
        assert fail(items_table, "a", now).state is AttemptState.RETRYING
    first, second = items_table.assign("b", 2, 30.0)
    for each in (first, second):
        items_table.end("b", each.number, each.fence, ItemOutcome.DONE, 30.0)
    history = fail(items_table, "a", 50.0)
    assert (history.state, history.attempts) == (AttemptState.DEAD_LETTERED, 5)
    failed_items = [ItemAttempts(0, attempts=2, consumer="a")]  # the item also crashed the previous feeder
    after = StreamingTable(
        Progress(), size=2, fence=first_fence(2), timeout=TIMEOUT, now=0.0, failed_items=failed_items, attempts=3
    )
    after.join("new", "new:1", {}, 0.0)
    assert fail(after, "new", 0.0).state is AttemptState.RETRYING


def test_success_of_a_requeued_item_shows_that_there_is_no_outage() -> None:
    requeued = [ItemAttempts(0, state=AttemptState.REQUEUED)]
    items_table = StreamingTable(
        Progress(1, 1), size=4, fence=first_fence(2), timeout=TIMEOUT, now=0.0, failed_items=requeued, attempts=2
    )
    items_table.join("a", "a:1", {}, 0.0)
    items_table.join("b", "b:1", {0: 7}, 0.0)
    assert fail(items_table, "a", 0.0).state is AttemptState.RETRYING
    items_table.end("b", 0, 7, ItemOutcome.DONE, 0.0)
    assert fail(items_table, "a", 10.0).state is AttemptState.DEAD_LETTERED


def test_failed_item_goes_to_the_last_loop_after_its_own_has_ended() -> None:
    items_table = table("ab")
    fail(items_table, "a", 0.0)
    items_table.leave("a", 0.0)
    assert items_table.assign("b", 1, 30.0)


def test_item_is_retried_immediately_after_its_first_crash() -> None:
    items_table = table("ab")
    assert items_table.assign("a", 1, 0.0)
    items_table.leave("a", 0.0)
    ((number, who),) = items_table.crashes
    items_table.settle(items_table.with_failure(number, "", who, "its worker has died", None), 0.0)
    assert items_table.assign("b", 1, 0.0)


def test_items_of_a_dead_worker_are_assigned_singly() -> None:
    items_table = table("ab", 20)
    assert len(items_table.assign("a", 9, 0.0)) == 9
    items_table.leave("a", 0.0)
    assert items_table.crashes == []
    assert [len(items_table.assign("b", 9, 0.0)) for _ in range(10)] == [1] * 9 + [9]


def test_largest_failure_history_fits_a_record_and_malformed_ones_are_ignored() -> None:
    history = ItemAttempts(
        2**53, "p" * (MAX_POSITION_BYTES - 2), 99, "ä" * 999, "h" * 64 + ":4194304", "c" * 16, retry_request="f" * 8
    )
    failure_store = FailureStore(open_register("memory://shelf"), "f" * 80)
    failure_store.save(history)
    assert failure_store.read() == [replace(history, error=truncate_error(history.error))]
    assert len(json.dumps(history.encode())) < MAX_RECORD_BYTES - 400
    assert len(truncate_error(history.error)) > MAX_ERROR_BYTES / 7
    failure_store.clear(history.number)
    assert failure_store.read() == []
    assert decode_attempts({**history.encode(), "state": "lost"}) is decode_attempts({}) is None
    assert failure_record_name("letters", 0) == "letters/failed item 0"


def test_failure_records_are_written_again_after_the_store_has_lost_them() -> None:
    store = FaultyStore(FakeClock())
    failures = FailureStore(store.link(), "orders")
    for number in range(5):
        failures.save(ItemAttempts(number))
    failures.clear(1)
    failures.clear(2)
    store.restart()
    failures.save(ItemAttempts(4, attempts=2))
    assert FailureStore(store.link(), "orders").read() == [
        ItemAttempts(0),
        ItemAttempts(3),
        ItemAttempts(4, attempts=2),
    ]


def test_failure_record_survives_a_loss_just_after_its_write(monkeypatch: pytest.MonkeyPatch) -> None:
    store = FaultyStore(FakeClock())
    link = store.link()
    failures = FailureStore(link, "orders")
    failures.save(ItemAttempts(3))

    def swap_and_lose(*args: Any) -> Any:
        monkeypatch.undo()
        version = link.swap(*args)
        store.restart()
        return version

    monkeypatch.setattr(link, "swap", swap_and_lose)
    failures.save(ItemAttempts(7))
    assert FailureStore(store.link(), "orders").read() == [ItemAttempts(3), ItemAttempts(7)]


def test_failure_record_is_left_to_the_thread_that_is_writing_it(monkeypatch: pytest.MonkeyPatch) -> None:
    link = FaultyStore(FakeClock()).link()
    failures = FailureStore(link, "orders")
    swap = link.swap
    written = []

    def swap_while_another_worker_fails(name: str, *args: Any) -> Any:
        written.append(name)
        if len(written) == 1:
            with ThreadPoolExecutor(1) as pool:
                pool.submit(failures.save, ItemAttempts(7)).result()
        return swap(name, *args)

    monkeypatch.setattr(link, "swap", swap_while_another_worker_fails)
    failures.save(ItemAttempts(3))
    assert written == [failure_record_name("orders", 0), failure_record_name("orders", 1)]
    assert FailureStore(link, "orders").read() == [ItemAttempts(3), ItemAttempts(7)]


def test_failure_during_an_outage_is_written_afterwards() -> None:
    link = FaultyStore(FakeClock()).link()
    failures = FailureStore(link, "orders")
    link.cut = True
    with pytest.raises(StoreUnavailable):
        failures.save(ItemAttempts(7))
    link.cut = False
    failures.flush()
    assert FailureStore(link, "orders").read() == [ItemAttempts(7)]


def test_failure_is_written_although_the_server_of_an_earlier_one_is_down(monkeypatch: pytest.MonkeyPatch) -> None:
    store = FaultyStore(FakeClock())
    link, first_server = store.link(), store.link()
    monkeypatch.setattr(link, "shard", lambda name: first_server if name == failure_record_name("orders", 0) else link)
    failures = FailureStore(link, "orders")
    failures.save(ItemAttempts(3))
    first_server.cut = True
    with pytest.raises(StoreUnavailable):
        failures.save(ItemAttempts(7))
    assert FailureStore(store.link(), "orders").read() == [ItemAttempts(3), ItemAttempts(7)]


def test_error_is_described_in_one_line_with_its_cause() -> None:
    error = ValueError("line 7\nand more")
    error.__cause__ = KeyError("name")
    assert describe_error(error) == "ValueError: line 7 (caused by KeyError: 'name')"


@pytest.mark.parametrize("damage", [{"item": "1"}, {"error": None}, {"state": "other"}])
def test_malformed_failure_record_is_ignored(damage: dict[str, object]) -> None:
    assert decode_attempts(ItemAttempts(1).encode() | damage) is None


def test_duplicate_outcome_is_not_accepted() -> None:
    items_table = table("a")
    (assignment,) = items_table.assign("a", 1, 0.0)
    assert items_table.accept("a", assignment.number, assignment.fence)
    assert not items_table.accept("a", assignment.number, assignment.fence)


def test_items_are_not_renumbered_while_a_loop_holds_one() -> None:
    items_table = table("a", items=2)
    items_table.assign("a", 1, 0.0)
    assert items_table.renumber() is None
    assert items_table.size == 2


def test_new_feeder_does_not_assign_a_requeued_item_that_a_loop_may_hold() -> None:
    requeued = ItemAttempts(0, state=AttemptState.REQUEUED)
    items_table = StreamingTable(Progress(), size=0, fence=1, timeout=TIMEOUT, now=0.0, failed_items=[requeued])
    items_table.join("a", "a:1", {}, 0.0)
    items_table.data[0] = ("payload", 7)
    assert not items_table.all_done
    assert items_table.assign("a", 1, 0.0) == []
