"""Retries and dead-lettering of failed feed items."""

import gc
import inspect
import json
import signal
import sys
from collections.abc import Callable, Iterator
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
from politics.sharing.feeds.loop_exit import count_exit_references, loop_exit_error
from politics.sharing.feeds.streaming_table import StreamingTable
from politics.sharing.progress import Progress
from tests.support.awkward_errors import with_unreadable_source

pytestmark = [pytest.mark.slow, pytest.mark.interpreter]

TIMEOUT = 60.0


def table(loops: str, items: int = 1, attempts: int = 3) -> StreamingTable:
    """A table whose loops predate its feeder."""
    made = StreamingTable(Progress(), size=0, fence=first_fence(1), timeout=TIMEOUT, now=0.0, attempts=attempts)
    for loop in loops:
        made.join(loop, f"{loop}:1", {}, 0.0)
    while made.size < items:
        assert made.grow(items)
    return made


def fail(items_table: StreamingTable, loop: str, now: float, *, ends: bool) -> ItemAttempts:
    """Fail the one ready item on a loop. With `ends`, the error also ends the loop."""
    (assignment,) = items_table.assign(loop, 1, now)
    assert items_table.accept(loop, assignment.number, assignment.fence)
    history = items_table.with_failure(assignment.number, loop, "host:1", "ValueError", None)
    items_table.settle(history, now)
    if ends:
        items_table.leave(loop, now)
    return history


def test_failing_item_is_dead_lettered_after_growing_backoffs() -> None:
    items_table = table("ab")
    fail(items_table, "a", 0.0, ends=False)
    assert (
        items_table.assign("b", 1, 0.9 * FIRST_RETRY_SECONDS)
        == items_table.assign("a", 1, 1.9 * FIRST_RETRY_SECONDS)
        == []
    )
    fail(items_table, "b", FIRST_RETRY_SECONDS, ends=False)
    assert items_table.assign("a", 1, 2.9 * FIRST_RETRY_SECONDS) == []
    history = fail(items_table, "a", 3 * FIRST_RETRY_SECONDS, ends=False)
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
        assert fail(items_table, "a", now, ends=False).state is AttemptState.RETRYING
    first, second = items_table.assign("b", 2, 30.0)
    for each in (first, second):
        items_table.end("b", each.number, each.fence, ItemOutcome.DONE, 30.0)
    history = fail(items_table, "a", 50.0, ends=False)
    assert (history.state, history.attempts) == (AttemptState.DEAD_LETTERED, 5)
    failed_items = [ItemAttempts(0, attempts=2, consumer="a")]  # the item also crashed the previous feeder
    after = StreamingTable(
        Progress(), size=2, fence=first_fence(2), timeout=TIMEOUT, now=0.0, failed_items=failed_items, attempts=3
    )
    after.join("new", "new:1", {}, 0.0)
    assert fail(after, "new", 0.0, ends=False).state is AttemptState.RETRYING


def test_poison_item_does_not_end_all_loops() -> None:
    items_table = table("abcd", attempts=9)
    fail(items_table, "a", 0.0, ends=True)
    fail(items_table, "b", 10.0, ends=True)
    assert items_table.assign("c", 1, 20.0) == items_table.assign("d", 1, 20.0) == []
    items_table.note_new_loop("new", 20.0)
    items_table.join("new", "new:1", {}, 20.0)
    fail(items_table, "new", 20.0, ends=True)
    for loop in "cd":
        assert items_table.renew(loop, 50.0)
    assert items_table.stranded_items(20.0 + 0.9 * TIMEOUT) == []
    assert items_table.due(50.0) == 20.0 + TIMEOUT
    (history,) = items_table.stranded_items(20.0 + TIMEOUT)
    assert history.state is AttemptState.DEAD_LETTERED


def test_last_loop_retries_after_a_crash_but_not_after_an_error() -> None:
    items_table = table("ab")
    fail(items_table, "a", 0.0, ends=True)
    assert items_table.assign("b", 1, 30.0) == []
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


def watched_numbers(seen: list[str]) -> Iterator[int]:
    """Yield numbers, and record why the loop exited."""
    before = count_exit_references()
    try:
        yield from range(3)
    except GeneratorExit:
        frame = inspect.currentframe()
        assert frame
        seen.append(loop_exit_error(frame.f_back, before))
        raise


def raising(seen: list[str]) -> None:
    for number in watched_numbers(seen):
        raise ValueError(f"bad {number}")


def raising_past_except(seen: list[str]) -> None:
    for _ in watched_numbers(seen):
        try:
            raise ValueError("bad 0")
        except KeyError:
            pass


def wrapped(seen: list[str]) -> None:
    for _ in (number for number in watched_numbers(seen)):
        raise ValueError("bad 0")


def breaking(seen: list[str]) -> None:
    errors = []
    for number in watched_numbers(seen):
        try:
            raise ValueError(number)
        except ValueError as exc:
            errors.append(exc)
        if number:
            break


def returning(seen: list[str]) -> None:
    for _ in watched_numbers(seen):
        return


@pytest.mark.parametrize("loop", [raising, raising_past_except, wrapped, breaking, returning])
def test_exception_in_a_loop_is_distinguished_from_break(loop: Callable[[list[str]], None]) -> None:
    seen: list[str] = []
    if loop in (breaking, returning):
        loop(seen)
        assert seen == [""]
    else:
        with pytest.raises(ValueError, match="bad 0"):
            loop(seen)
        assert "ValueError" in seen[0]
        assert "bad" in seen[0]


def test_exception_in_a_loop_is_described_although_tracebacks_are_hidden(monkeypatch: pytest.MonkeyPatch) -> None:
    seen: list[str] = []
    monkeypatch.setattr(sys, "tracebacklimit", 0, raising=False)
    with pytest.raises(ValueError, match="bad 0"):
        raising(seen)
    assert "ValueError" in seen[0]


def test_exception_in_a_loop_is_noticed_although_its_source_cannot_be_read() -> None:
    seen: list[str] = []
    with pytest.raises(ValueError, match="bad 0"):
        with_unreadable_source(raising)(seen)
    assert ("shop.py" if sys.version_info < (3, 12) else "ValueError") in seen[0]


def interrupted(seen: list[str]) -> None:
    for _ in watched_numbers(seen):
        signal.raise_signal(signal.SIGINT)


def exiting(seen: list[str]) -> None:
    for _ in watched_numbers(seen):
        sys.exit("bad 0")


@pytest.mark.parametrize("loop", [interrupted, exiting])
def test_ctrl_c_and_sys_exit_are_not_item_failures(loop: Callable[[list[str]], None]) -> None:
    seen: list[str] = []
    with pytest.raises((KeyboardInterrupt, SystemExit)):
        loop(seen)
    assert seen == [""]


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


@pytest.mark.skipif(sys.version_info >= (3, 12), reason="later versions do not count references")
def test_garbage_collection_does_not_look_like_an_exit() -> None:
    gc.collect()
    before = count_exit_references()
    thresholds = gc.get_threshold()
    gc.set_threshold(1)
    try:
        during_collections = count_exit_references()
    finally:
        gc.set_threshold(*thresholds)
    assert during_collections == before
