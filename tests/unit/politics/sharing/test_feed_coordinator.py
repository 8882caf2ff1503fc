"""The feeder: its stored state, its assignment table and its coordinator."""

import contextlib
import json
import sqlite3
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from decimal import Decimal
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from discovery.errors import CannotTravel
from election import Candidate, open_register
from election.clock import SystemClock
from election.record import MAX_GENERATION_LENGTH, MAX_HOST_LENGTH, MAX_NUMBER, Record, State
from election.rules import View
from politics import feed, rows
from politics.sharing.assignment_table import FIRST_RETRY_SECONDS, ItemOutcome, first_fence, next_batch_size
from politics.sharing.coordinator import Endpoint
from politics.sharing.feeds.attempts import AttemptState, ItemAttempts
from politics.sharing.feeds.checksums import item_checksum
from politics.sharing.feeds.coordinator import MAX_POSITION_BYTES, MAX_REASON_CHARS, FeedCoordinator
from politics.sharing.feeds.failure_store import FailureStore
from politics.sharing.feeds.iterables import FunctionSource, as_source
from politics.sharing.feeds.position import CheckedPosition
from politics.sharing.feeds.state import DEAD_LETTERS_KEY, FeedState
from politics.sharing.feeds.streaming_table import StreamingTable
from politics.sharing.progress import MAX_LISTED_FREE, WINDOW_ITEMS, Progress
from tests.support.waiting import SOON, until

pytestmark = pytest.mark.slow

TIMEOUT = 2.0


def record(note: dict[str, Any], state: State = State.HELD) -> Record:
    """A record whose other fields are as long as possible."""
    text = {"holder": "h" * 16, "host": "x" * MAX_HOST_LENGTH, "store": "s" * MAX_GENERATION_LENGTH}
    return Record(
        MAX_NUMBER - 1, seq=MAX_NUMBER, ttl_ms=3_600_000, state=state, pid=4**11, at_ms=2**41, note=note, **text
    )


def stored(state: FeedState, address: str = "a") -> FeedState:
    """Return the state as the next feeder reads it."""
    return FeedState.of(record(json.loads(json.dumps(state.encode(address)))))


@pytest.mark.parametrize("complete", [False, "w" * MAX_REASON_CHARS])
def test_largest_state_fits_the_largest_record(complete: bool | str) -> None:
    mark = MAX_NUMBER - 2 * WINDOW_ITEMS
    full = Progress(mark, mark + WINDOW_ITEMS, (1 << WINDOW_ITEMS) - 32, tuple(range(mark, mark + MAX_LISTED_FREE)))
    position = "p" * (MAX_POSITION_BYTES - 2)
    state = FeedState(Progress(mark, mark) if complete else full, position, complete)
    written = record(state.encode("remote://255.255.255.255:65535/" + "i" * 16))
    found = FeedState.of(replace(written, note=json.loads(written.encode())["note"]))
    assert (found.progress.mark, found.progress.done, found.position, found.complete) == (
        mark,
        state.progress.done,
        position,
        complete,
    )


def test_checksum_is_stored_beside_the_bare_position() -> None:
    """Older versions read only the number, and may become the next feeder."""
    note = json.loads(json.dumps(FeedState(Progress(3, 3), CheckedPosition(300, 77)).encode("")))
    found = FeedState.of(Record("x", "me", 1, 1, 1.0, State.HELD, note=note)).position
    assert (note["at"], found, found.checksum) == (300, 300, 77)


def test_length_of_the_source_is_stored_unless_it_would_displace_the_newest_position() -> None:
    state = FeedState(Progress(3, 3), CheckedPosition(3, 77), newest=CheckedPosition(9, 78, length=5000))
    positions = [stored(replace(state, retry_request="r" * size)).newest for size in range(600)]
    lengths = [newest.length if newest else "no position" for newest in positions]
    assert [*dict.fromkeys(lengths)] == [5000, None, "no position"]


def test_newest_position_is_stored_with_a_full_window_and_many_addresses() -> None:
    mark, checksum = 100_000, 2**32 - 1
    progress = Progress(mark, mark + WINDOW_ITEMS, (1 << WINDOW_ITEMS) - 2, free=(mark,))
    newest = CheckedPosition(mark + WINDOW_ITEMS, checksum, length=500_000)
    state = FeedState(progress, CheckedPosition(mark, checksum, checksum), newest=newest)
    hosts = ",".join(f"192.0.2.{number}" for number in range(100, 106))
    assert stored(state, f"remote://{hosts}:65535/" + "i" * 16).newest == newest


def test_vacant_record_marks_the_state_as_lost() -> None:
    state = FeedState(Progress(3, 9, free=(4, 5)), 3)
    assert FeedState.of(record(state.encode("a"))) == state
    assert FeedState.of(record(state.encode("a"), State.VACANT)) == replace(state, progress=Progress(3, 9), lost=True)


def test_standby_resumes_from_the_last_state_it_saw_when_the_record_is_lost(monkeypatch: pytest.MonkeyPatch) -> None:
    standby = feed("numbers", [], store="memory://lost")
    monkeypatch.setattr(standby, "_network", SimpleNamespace(address="a"), raising=False)
    seen = FeedState(Progress(30, 31, free=(30,)), 30)
    for found in (record(seen.encode("b")), None, record(FeedState(Progress(2, 2), 2).encode("b"), State.VACANT)):
        assert standby._plan(View(found))
        assert standby._metadata
    assert standby._metadata.start == replace(seen, progress=Progress(30, 31), lost=True)


@pytest.mark.parametrize("note", [{}, {"dealt": [1, 2]}, {"dealt": [0, 0, ""], "over": 7}, {"slot": 3}])
def test_malformed_metadata_starts_a_new_feed(note: dict[str, Any]) -> None:
    assert FeedState.of(record(note)) == FeedState.of(None) == FeedState()


def grown(size: int, progress: Progress = Progress()) -> StreamingTable:  # noqa: B008 - it is frozen
    """A table with `size` items and consumers a and b."""
    table = StreamingTable(progress, size=progress.mark, fence=first_fence(1), timeout=TIMEOUT, now=0.0)
    for consumer in "ab":
        table.join(consumer, consumer, {}, 0.0)
    while table.size < size:
        assert table.grow(size)
    return table


def test_table_is_not_finished_until_the_source_ends() -> None:
    table = grown(1)
    (assignment,) = table.assign("a", 1, 0)
    table.end("a", 0, assignment.fence, ItemOutcome.DONE, 0)
    assert (table.all_done, table.complete) == (True, False)
    table.more = False
    assert table.complete


def test_consumer_gets_at_most_an_equal_share() -> None:
    table = grown(5)
    assert [len(table.assign(consumer, 256, 0)) for consumer in "abab"] == [3, 1, 1, 0]


def test_read_ahead_is_limited() -> None:
    table = grown(3)
    assert not table.grow(3)
    table.assign("a", 1, 0)
    assert table.grow(3)
    assert not grown(WINDOW_ITEMS).grow(2 * WINDOW_ITEMS)


def test_free_item_is_assigned_only_after_it_is_reread() -> None:
    table = grown(0, Progress(2, 5, free=(2, 3)))
    assert table.assign("a", 9, 0) == []
    table.grow(9)
    assert [assignment.number for assignment in table.assign("a", 9, 0)] == [2]


def test_result_is_accepted_once() -> None:
    table = grown(1)
    (assignment,) = table.assign("a", 1, 0)
    assert table.accept("a", 0, assignment.fence)
    assert not table.accept("a", 0, assignment.fence)
    assert table.assign("b", 1, 0.9 * TIMEOUT) == []
    table.end("a", 0, assignment.fence, ItemOutcome.DONE, 0)
    assert table.all_done
    assert not table.accept("a", 0, assignment.fence)


def test_item_is_retried_after_reduce_fails() -> None:
    table = grown(1)
    (assignment,) = table.assign("a", 1, 0)
    assert table.accept("a", 0, assignment.fence)
    table.fail(0, "reduce() failed", 0.0)
    assert table.assign("b", 1, 0.9 * FIRST_RETRY_SECONDS) == []
    assert [again.number for again in table.assign("b", 1, FIRST_RETRY_SECONDS)] == [0]


def test_unstarted_item_is_reassigned_without_a_reason() -> None:
    table = grown(1)
    (assignment,) = table.assign("a", 1, 0)
    table.end("a", 0, assignment.fence, ItemOutcome.UNTOUCHED, 0)
    assert table.returns == [(0, "", True)]
    assert [again.number for again in table.assign("b", 1, 0)] == [0]


@given(st.integers(0, 256), st.floats(0, 1e6), st.integers(1, 256))
def test_batch_size_is_bounded_and_at_most_doubles(done: int, seconds: float, most: int) -> None:
    assert 1 <= next_batch_size(done, seconds, most) <= max(1, min(most, 2 * done))


def test_batch_size_targets_50_ms_of_work() -> None:
    assert [next_batch_size(8, seconds, 256) for seconds in (0.0, 0.05, 0.1, 8.0)] == [16, 8, 4, 1]


@contextlib.contextmanager
def coordinator(
    numbers: object,
    reduce: Callable[[Any], object] = print,
    state: FeedState | None = None,
    attempts: int = 5,
    store: str = "memory://feeding",
) -> Iterator[FeedCoordinator]:
    """A running feeder with consumers a and b."""
    with Candidate(open_register(store), "numbers").campaign() as lease_term:
        source, clock = as_source(numbers), SystemClock()
        failure_store = FailureStore(open_register(store), "numbers")
        feeder = FeedCoordinator(
            lease_term,
            state or FeedState(),
            source,
            reduce=reduce,
            record=lambda: True,
            clock=clock,
            timeout=60.0,
            local_timeout=30.0,
            failure_store=failure_store,
            attempts=attempts,
        )
        for consumer in "ab":
            feeder.join(consumer, f"{consumer}:1", 0, {})
        thread = threading.Thread(target=feeder.run)
        thread.start()
        yield feeder
        lease_term.ask_to_stop("the test is over")
        thread.join()


@pytest.mark.parametrize("kind", [list, iter])
@pytest.mark.parametrize("length", [2, 10 * WINDOW_ITEMS])
def test_emptied_source_is_an_error_for_each_later_feeder(kind: Any, length: int) -> None:
    with coordinator(lambda: kind(range(length))) as feeder:
        until(lambda: length > WINDOW_ITEMS or feeder.status()["items"] == length)
        (assignment,) = feeder.exchange("a", [], 1) or []
        feeder.exchange("a", [(assignment.number, assignment.fence, ItemOutcome.DONE, None)], 0)
        state = stored(feeder.state())
    for _ in range(2):
        with coordinator(lambda: kind([]), state=state) as feeder:
            until(lambda: feeder.state().complete)
            assert isinstance(feeder.error, CannotTravel)
            state = stored(feeder.state())
    with coordinator(lambda: kind(range(1, length)), state=state) as feeder:
        assert [each.data for each in feeder.exchange("a", [], 1) or []] == ["1"]


@pytest.mark.parametrize("kind", [list, iter])
def test_source_whose_items_were_all_assigned_may_be_empty_for_the_next_feeder(kind: Any) -> None:
    with coordinator(lambda: kind(range(3))) as feeder:
        until(lambda: feeder.status()["items"] == 3)
        assert stored(feeder.state()).newest.is_unassigned
        held = {each.number: each.fence for _ in range(3) for each in feeder.exchange("a", [], 1) or []}
        state = stored(feeder.state())
    with coordinator(lambda: kind([]), state=state) as feeder:
        feeder.join("a", "a:1", 0, held, 2)
        feeder.exchange("a", [(number, fence, "done", None) for number, fence in held.items()], 0, 2)
        assert until(lambda: feeder.state().complete) is True


def test_returned_item_goes_to_a_waiting_consumer() -> None:
    with coordinator(range(1)) as feeder:
        assignments = feeder.exchange("a", [], 1)
        assert assignments
        waiting = ThreadPoolExecutor(1).submit(feeder.exchange, "b", [], 1)
        until(lambda: feeder._waiting)
        feeder.exchange("a", [(0, assignments[0].fence, "untouched", None)], 0)
        again = waiting.result(SOON)
        assert again
        assert again[0].data == "0"


def test_result_is_reduced_once_before_its_item_is_recorded_as_done() -> None:
    seen: list[tuple[int, int]] = []
    with coordinator(range(3), lambda result: seen.append((result, feeder.state().progress.count()))) as feeder:
        ended: list[tuple[int, int, str, str | None]] = []
        while assignments := feeder.exchange("a", ended + ended, 1):
            ended = [(assignment.number, assignment.fence, "done", assignment.data) for assignment in assignments]
        assert seen == [(0, 0), (1, 1), (2, 2)]
        assert feeder.state().complete is True


def test_items_can_finish_or_fail_before_the_new_feeder_rereads_them() -> None:
    read = threading.Event()

    def slowly() -> Iterator[int]:
        read.wait()
        yield from range(100, 109)

    state = FeedState(Progress(5, 8, 0b100), 5)
    with coordinator(slowly, state=state, attempts=1) as feeder:
        assert feeder.join("a", "a:1", 0, {5: 7, 6: 8}, 2)[1] == [5, 6]
        feeder.exchange("a", [(5, 7, "done", None), (6, 8, "failed", "KeyError")], 0, 2)
        assert feeder.state() == FeedState(Progress(5, 8, 0b111), 5, dead_letters=1)
        read.set()
        until(lambda: feeder.state().position == 8)
        (last,) = feeder.exchange("a", [], 9, 2) or ()
        assert (last.number, last.data) == (8, "108")
        with pytest.raises(LookupError, match=DEAD_LETTERS_KEY):
            feeder.exchange("a", [(8, last.fence, "done", None)], 1, 2)
    with coordinator(slowly, state=replace(feeder.state(), complete=False, retry_request="again")) as feeder:
        (again,) = feeder.exchange("a", [], 9) or ()
        assert (again.number, again.data) == (6, "106")


def test_source_may_omit_finished_items() -> None:
    left = [0, 2, 4, 5]
    newest = [each[1] for each in as_source(range(6)).begin(None) if each][-1]
    state = FeedState(Progress(0, 5, 0b01010, free=(0, 4)), newest=newest)
    assert FeedState.of(record(state.encode("a"))) == state
    with coordinator(lambda: [*left], state=state, store="memory://left") as feeder:
        assert feeder.join("a", "a:1", 0, {2: 7}, 2)[1] == [2]
        waiting = ThreadPoolExecutor(1).submit(feeder.exchange, "b", [], 1)
        until(lambda: feeder._waiting)
        left.remove(2)
        feeder.exchange("a", [(2, 7, "done", None)], 0, 2)
        given, assignments = list[Any](), waiting.result(SOON)
        while assignments:
            given += [each.data for each in assignments]
            assignments = feeder.exchange("b", [(each.number, each.fence, "done", None) for each in assignments], 1)
        assert given == ["0", "4", "5"]


def test_no_item_is_skipped_if_all_recorded_ones_have_left_the_source() -> None:
    positions = [each[1] for each in as_source(lambda: range(12)).begin(None) if each]
    # The mark lags, as it does if the workers have finished these items while a second feeder waited for them.
    state = stored(FeedState(Progress(2, 5, 0b111), positions[1], newest=positions[4]))
    with coordinator(lambda: range(5, 12), state=state, store="memory://moved") as feeder:
        given = list[Any]()
        assignments = feeder.exchange("a", [], 1)
        while assignments:
            given += [each.data for each in assignments]
            assignments = feeder.exchange("a", [(each.number, each.fence, "done", None) for each in assignments], 1)
    assert given == [str(number) for number in range(5, 12)]


def test_failure_history_survives_renumbering() -> None:
    source = as_source(range(6))
    first = source.start
    newest = [each[1] for each in source.begin(first) if each][-1]
    FailureStore(open_register("memory://bad"), "numbers").save(ItemAttempts(0, first, attempts=2, consumer="gone"))
    state = FeedState(Progress(0, 5, 0b01110, free=(0, 4)), first, newest=newest)
    given = list[Any]()
    with coordinator(lambda: [0, 4, 5], state=state, store="memory://bad") as feeder:
        while len(given) < 2:
            given += [each.data for each in feeder.exchange("a", [], 1) or ()]
        assert given == ["4", "5"]
    (history,) = FailureStore(open_register("memory://bad"), "numbers").read()
    assert (history.number, history.attempts, history.state) == (5, 2, AttemptState.RETRYING)


def test_first_item_gets_a_checksum_after_a_start_that_read_nothing() -> None:
    state = stored(FeedState(position=as_source([]).start))
    with coordinator(lambda: ["a", "b"], state=state, store="memory://unread") as feeder:
        until(lambda: feeder.status()["items"] == 2)
        assert stored(feeder.state()).position.next_checksum == item_checksum("a")


def positions_in(source: Any) -> list[Any]:
    """Return the position before each item, and after the last."""
    source = as_source(source)
    start = source.start
    return [start, *(each[1] for each in source.begin(start) if each)]


def drain(feeder: FeedCoordinator, consumer: str = "a") -> list[Any]:
    """Finish every item of the feed, and return them."""
    given = []
    finished = []
    try:
        while assignments := feeder.exchange(consumer, finished, 1):
            given += [json.loads(each.data) for each in assignments]
            finished = [(each.number, each.fence, "done", None) for each in assignments]
    except LookupError as exc:
        if exc.args != (DEAD_LETTERS_KEY, feeder.state().dead_letters):
            raise
    return given


def save_failures(store: str, *histories: ItemAttempts) -> FailureStore:
    failures = FailureStore(open_register(store), "numbers")
    for history in histories:
        failures.save(history)
    return failures


def dead_letter(number: int, position: Any, skip: int = 0) -> ItemAttempts:
    return ItemAttempts(number, position, 1, "ValueError", "a:1", "gone", AttemptState.DEAD_LETTERED, skip=skip)


def test_dead_letters_that_a_changed_source_still_lists_are_not_fed_again() -> None:
    positions = positions_in(lambda: range(8))
    failures = save_failures("memory://aside", dead_letter(0, positions[0]), dead_letter(4, positions[4]))
    state = stored(FeedState(Progress(2, 6, 0b1110, free=(2,)), positions[2], newest=positions[8]))
    left = [0, 2, 4, 6, 7]
    with coordinator(lambda: [*left], state=state, store="memory://aside") as feeder:
        assert drain(feeder) == [2, 6, 7]
        state = replace(stored(feeder.state()), complete=False, source_ended=True, retry_request="again")
    assert [history.number for history in failures.read()] == [0, 4]
    with coordinator(lambda: [0, 4], state=state, store="memory://aside") as feeder:
        assert sorted(drain(feeder)) == [0, 4]


def test_renumbered_item_is_retried_by_a_new_loop_even_without_its_history() -> None:
    positions = positions_in(lambda: range(4))
    save_failures("memory://carried", ItemAttempts(0, positions[0], attempts=1, consumer="gone"))
    state = stored(FeedState(Progress(0, 2, 0b10, free=(0,)), positions[0], newest=positions[4]))
    has_joined = threading.Event()

    def listing() -> list[int]:
        has_joined.wait()
        return [0, 2, 3]

    with coordinator(listing, state=state, store="memory://carried") as feeder:
        feeder.join("new", "new:1", -1, {})
        has_joined.set()
        until(lambda: feeder.status()["items"])
        state = stored(feeder.state())
        assert feeder._table.failed_items[2].attempts == 1
    with coordinator(listing, state=state, store="memory://emptied") as feeder:
        assert drain(feeder) == [0, 2, 3]


def test_requeued_item_that_is_removed_between_two_reads_makes_the_feed_skip_nothing() -> None:
    positions = positions_in(lambda: range(6))
    save_failures("memory://race", dead_letter(0, positions[0]))
    state = FeedState(Progress(2, 4, 0b10, free=(2,)), positions[2], retry_request="again", newest=positions[6])
    left = [0, 2, 4, 5]

    class Directory(FunctionSource):
        def begin(self, position: Any) -> Any:
            left.remove(0)  # a worker has just finished it
            return super().begin(position)

    with coordinator(Directory(lambda: [*left], "numbers"), state=state, store="memory://race") as feeder:
        assert sorted(drain(feeder)) == [0, 2, 4, 5]


def test_item_that_is_dead_lettered_before_it_is_reread_is_found_after_the_source_has_shrunk() -> None:
    positions = positions_in(lambda: range(5))
    has_failed = threading.Event()

    def listing() -> list[int]:
        has_failed.wait()
        return [1, 2, 3, 4]

    state = stored(FeedState(Progress(1, 3, free=(1,)), positions[1], newest=positions[5]))
    with coordinator(listing, state=state, attempts=1, store="memory://early") as feeder:
        feeder.join("b", "b:1", 0, {2: 7}, 2)
        feeder.exchange("b", [(2, 7, "failed", "KeyError")], 0, 2)
        has_failed.set()
        assert drain(feeder) == [1, 3, 4]
        state = replace(stored(feeder.state()), complete=False, source_ended=True, retry_request="again")
    with coordinator(lambda: [2], state=state, store="memory://early") as feeder:
        assert feeder.exchange("a", [], 1)[0].data == "2"


def test_dead_letter_without_a_checksum_is_fed_again_and_not_listed_twice() -> None:
    positions = positions_in(lambda: range(4))
    failures = save_failures("memory://unknown", dead_letter(2, positions[0], skip=2))
    state = stored(FeedState(Progress(0, 3, 0b110, free=(0,)), positions[0], newest=positions[4]))
    with coordinator(lambda: [0, 2, 3], state=state, store="memory://unknown") as feeder:
        assert drain(feeder) == [0, 2, 3]
    assert not failures.read()


@pytest.mark.parametrize("deleted", [(2,), (2, 3)], ids=["dead row stays", "dead row leaves the query"])
def test_dead_letter_from_a_shrinking_table_is_kept_and_not_fed_again(tmp_path: Path, deleted: tuple[int, ...]) -> None:
    def connect() -> sqlite3.Connection:
        return sqlite3.connect(tmp_path / "shop.db", isolation_level=None, check_same_thread=False)

    store = f"memory://rows-{len(deleted)}"
    source = rows(connect, "SELECT id FROM orders WHERE id > ? ORDER BY id LIMIT ?")
    with contextlib.closing(connect()) as db:
        db.executescript("CREATE TABLE orders (id INTEGER); INSERT INTO orders VALUES (1), (2), (3), (4), (5)")
        with coordinator(source, attempts=1, store=store) as feeder:
            feeder.join("b", "b:1", -1, {})
            feeder.exchange("b", [], 1)
            for outcome, detail in (("done", None), ("failed", "KeyError")):
                (item,) = feeder.exchange("a", [], 1)
                feeder.exchange("a", [(item.number, item.fence, outcome, detail)], 0)
            state = replace(stored(feeder.state()), progress=Progress(0, 3, 0b110, free=(0,)))
        db.executemany("DELETE FROM orders WHERE id = ?", [(key,) for key in deleted])
    with coordinator(source, state=state, store=store) as feeder:
        assert drain(feeder) == [[{"t": [key]}] for key in (1, 4, 5)]
    (history,) = FailureStore(open_register(store), "numbers").read()
    assert (history.number, history.state) == (2, AttemptState.DEAD_LETTERED)


def test_feeder_restores_the_progress_and_the_dead_letters_that_the_store_has_lost() -> None:
    with coordinator(range(3), attempts=1, store="memory://before") as feeder:
        (first,) = feeder.exchange("a", [], 1)
        feeder.exchange("a", [(first.number, first.fence, "failed", "KeyError")], 0)
        assert drain(feeder) == [1, 2]
    remembered = feeder.state_to_remember()
    assert remembered.complete is False
    assert remembered.is_ahead_of(stored(remembered))
    with coordinator(range(3), state=remembered.after_loss(), store="memory://after") as feeder:
        assert until(lambda: feeder.state().complete) is True
    (history,) = FailureStore(open_register("memory://after"), "numbers").read()
    assert (history.number, history.state) == (0, AttemptState.DEAD_LETTERED)


def test_unclaimed_item_is_not_suspected_of_a_crash_after_a_loss() -> None:
    table = StreamingTable(Progress(0, 1), size=1, fence=first_fence(2), timeout=TIMEOUT, now=0.0, lost=True)
    table.join("a", "a:1", {}, TIMEOUT)
    assert [each.number for each in table.assign("a", 1, TIMEOUT)] == [0]
    assert not table.crashes


def test_source_may_omit_finished_items_and_add_new_ones() -> None:
    files = ["a", "b", "c"]
    with coordinator(lambda: [*files], store="memory://more") as feeder:
        first, *others = [each for _ in range(3) for each in feeder.exchange("a", [], 1) or ()]
        assert first.data == '"a"'
        feeder.exchange("a", [(each.number, each.fence, "done", None) for each in others], 0)
        state = replace(feeder.state(), progress=Progress(0, 3, 0b110, free=(0,)))
    files = ["a", "d", "e", "f"]
    with coordinator(lambda: [*files], state=FeedState.of(record(state.encode("a"))), store="memory://more") as feeder:
        given = [each.data for _ in range(4) for each in feeder.exchange("a", [], 1) or ()]
    assert given == ['"a"', '"d"', '"e"', '"f"']


@pytest.mark.parametrize("number", [0.0, False, Decimal(0)])
def test_non_integer_item_number_is_rejected_and_the_item_is_kept(number: Any) -> None:
    with Candidate(open_register("memory://malformed"), "numbers").campaign() as lease_term:
        source, clock = as_source(range(1)), SystemClock()
        failure_store = FailureStore(open_register("memory://malformed"), "numbers")
        feeder = FeedCoordinator(
            lease_term,
            FeedState(),
            source,
            reduce=None,
            record=lambda: True,
            clock=clock,
            timeout=60.0,
            local_timeout=30.0,
            failure_store=failure_store,
        )
        thread = threading.Thread(target=feeder.run)
        thread.start()
        endpoint = Endpoint()
        endpoint.coordinator = feeder
        endpoint.join("client", "host:1", 0, []).next_batch()
        first = endpoint.exchange("client", [], 1)
        assert first
        with pytest.raises(ValueError, match="integers"):
            endpoint.exchange("client", [[number, first[0][1], "done", None]], 0)
        endpoint.join("client", "host:1", 0, []).next_batch()
        again = endpoint.exchange("client", [], 1)
        assert again
        assert again[0][0] == 0
        assert endpoint.exchange("client", [[*again[0][:2], "done", None]], 1) is None
        thread.join()


@pytest.mark.parametrize("paused_after", ["_apply_outcomes", "_record"])
def test_last_result_is_acknowledged_when_the_coordinator_exits_first(paused_after, monkeypatch):
    exhausted, recorded = threading.Event(), []

    def items():
        yield "only"
        exhausted.wait()

    with Candidate(open_register("memory://last"), "numbers").campaign() as lease_term:
        feeder = FeedCoordinator(
            lease_term,
            FeedState(),
            as_source(items),
            reduce=None,
            record=lambda: recorded.append(feeder.state().progress.mark) or True,
            clock=SystemClock(),
            timeout=60.0,
            local_timeout=30.0,
            failure_store=FailureStore(open_register("memory://last"), "numbers"),
        )
        thread = threading.Thread(target=feeder.run)
        thread.start()
        feeder.join("a", "host:1", 0, {})
        (item,) = feeder.exchange("a", [], 1)
        step = getattr(feeder, paused_after)

        def pause(*args):
            step(*args)
            if threading.current_thread() is not thread:
                exhausted.set()
                thread.join()

        monkeypatch.setattr(feeder, paused_after, pause)
        assert feeder.exchange("a", [(item.number, item.fence, "done", None)], 1) is None
        assert recorded[-1] == 1


@pytest.mark.parametrize(
    ("consumer", "ended"),
    [
        ("x" * 65, []),
        (["x"], []),
        ("x", [[number, 1, "done", None] for number in range(WINDOW_ITEMS + 1)]),
        ("x", range(10**15)),
        ("x", [range(4)]),
        ("x", [[1, 1, 1]]),
    ],
)
def test_malformed_or_oversized_request_is_rejected(consumer: Any, ended: Any) -> None:
    with pytest.raises(ValueError, match=r"at most|values"):
        Endpoint().exchange(consumer, ended, 0)
    with pytest.raises(ValueError, match=r"at most|values"):
        Endpoint().join(consumer, "host:1", 0, ended)


def test_items_held_in_a_dead_feeders_process_are_reassigned_first() -> None:
    progress = Progress(mark=0, assigned=6, done=0b000010)
    state = FeedState(progress, local_items=(0, 2, 3))
    assert FeedState.of(record(state.encode("a"))).local_items == (0, 2, 3)
    table = StreamingTable(
        progress,
        size=6,
        fence=first_fence(2),
        timeout=TIMEOUT,
        now=0.0,
        local_items=state.local_items,
        local_timeout=1.0,
    )
    assert table.join("alive", "a:1", {3: 7, 4: 8}, 0.5) == [3, 4]
    assert table.assign("alive", 9, 0.9) == []
    assert table.due(0.9) == 1.0
    table.expire(1.0)
    assert table.crashes == [(0, "")], "the first item is suspected of the crash"
    table.settle(table.with_failure(0, "", "", "its worker has died", None), 1.0)
    assert [each.number for _ in range(2) for each in table.assign("alive", 9, 1.0)] == [0, 2]
    assert table.renew("alive", 1.5)
    assert table.progress().free == ()
    table.expire(TIMEOUT)
    assert table.crashes == [(0, ""), (5, "")]


def test_failed_item_that_has_left_the_source_is_reported(caplog: pytest.LogCaptureFixture) -> None:
    source = as_source(range(6))
    first = source.start
    newest = [each[1] for each in source.begin(first) if each][-1]
    FailureStore(open_register("memory://left"), "numbers").save(ItemAttempts(0, first, attempts=2, error="no stamps"))
    state = FeedState(Progress(0, 5, 0b01110, free=(0, 4)), first, newest=newest)
    with coordinator(lambda: [4, 5], state=state, store="memory://left") as feeder:
        assert feeder.exchange("a", [], 1)
    assert "no stamps" in caplog.text


@pytest.mark.parametrize("attempts", [1, 2])
@pytest.mark.parametrize("kept", [[], [0, 1]])
def test_item_that_left_the_source_as_its_worker_died_is_no_warning(own_log, kept, attempts):
    store = f"memory://finished-{len(kept)}-{attempts}"
    positions = [each[1] for each in as_source(lambda: range(5)).begin(None) if each]
    failures = FailureStore(open_register(store), "numbers")
    failures.save(ItemAttempts(2, positions[1], attempts=attempts, error="its worker has died"))
    state = stored(FeedState(Progress(2, 3, free=(2,)), positions[1], newest=positions[-1]))
    with coordinator(lambda: [*kept, 3, 4], state=state, store=store) as feeder:
        assert [each.data for each in feeder.exchange("a", [], 1)] == ["3"]
    assert not failures.read()
    assert "retried" not in own_log.text
