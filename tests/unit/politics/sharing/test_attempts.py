"""Retries and dead-lettering of failed feed items."""

import inspect
import json
import signal
import sys
from collections.abc import Callable, Iterator
from dataclasses import replace

import pytest

from election import open_register
from election.record import MAX_RECORD_BYTES
from politics.sharing.assignment_table import FIRST_PAUSE, ItemOutcome, first_fence
from politics.sharing.feeds.attempts import LONGEST_ERROR, AttemptState, ItemAttempts, read, shortened, told
from politics.sharing.feeds.coordinator import MAX_POSITION
from politics.sharing.feeds.failure_store import FailureStore, place_of
from politics.sharing.feeds.loop_exit import error_in, unowned
from politics.sharing.feeds.streaming_table import GrowingTable
from politics.sharing.progress import Progress

TIMEOUT = 60.0


def table(loops: str, items: int = 1, attempts: int = 3) -> GrowingTable:
    """A table whose loops predate its feeder."""
    made = GrowingTable(Progress(), size=0, fence=first_fence(1), timeout=TIMEOUT, now=0.0, attempts=attempts)
    for loop in loops:
        made.join(loop, f"{loop}:1", {}, 0.0)
    while made.size < items:
        assert made.grow(items)
    return made


def fail(found: GrowingTable, loop: str, now: float, *, ends: bool) -> ItemAttempts:
    """Fail the one ready item on a loop. With `ends`, the error also ends the loop."""
    (assignment,) = found.assign(loop, 1, now)
    assert found.accept(loop, assignment.number, assignment.fence)
    trial = found.tried(assignment.number, loop, "host:1", "ValueError", None)
    found.settle(trial, now)
    if ends:
        found.leave(loop, now)
    return trial


def test_failing_item_is_dead_lettered_after_growing_backoffs() -> None:
    found = table("ab")
    fail(found, "a", 0.0, ends=False)
    assert found.assign("b", 1, 0.9 * FIRST_PAUSE) == found.assign("a", 1, 1.9 * FIRST_PAUSE) == []
    fail(found, "b", FIRST_PAUSE, ends=False)
    assert found.assign("a", 1, 2.9 * FIRST_PAUSE) == []
    trial = fail(found, "a", 3 * FIRST_PAUSE, ends=False)
    assert (trial.state, trial.attempts, found.aside, found.all_done) == (AttemptState.ASIDE, 3, 1, True)


def test_nothing_is_dead_lettered_until_another_item_succeeds() -> None:
    """A database restart makes every item fail."""
    found = table("ab", items=3)
    for now in (0.0, 10.0, 20.0, 30.0):
        assert fail(found, "a", now, ends=False).state is AttemptState.TRIED
    first, second = found.assign("b", 2, 30.0)
    for each in (first, second):
        found.end("b", each.number, each.fence, ItemOutcome.DONE, 30.0)
    trial = fail(found, "a", 50.0, ends=False)
    assert (trial.state, trial.attempts) == (AttemptState.ASIDE, 5)
    trials = [ItemAttempts(0, attempts=2, consumer="a")]  # the item also crashed the previous feeder
    after = GrowingTable(Progress(), size=2, fence=first_fence(2), timeout=TIMEOUT, now=0.0, trials=trials, attempts=3)
    after.join("new", "new:1", {}, 0.0)
    assert fail(after, "new", 0.0, ends=False).state is AttemptState.TRIED


def test_poison_item_does_not_end_all_loops() -> None:
    found = table("abcd", attempts=9)
    fail(found, "a", 0.0, ends=True)
    fail(found, "b", 10.0, ends=True)
    assert found.assign("c", 1, 20.0) == found.assign("d", 1, 20.0) == []
    found.began("new", 20.0)
    found.join("new", "new:1", {}, 20.0)
    fail(found, "new", 20.0, ends=True)
    for loop in "cd":
        assert found.renew(loop, 50.0)
    assert found.hopeless(20.0 + 0.9 * TIMEOUT) == []
    assert found.due(50.0) == 20.0 + TIMEOUT
    (trial,) = found.hopeless(20.0 + TIMEOUT)
    assert trial.state is AttemptState.ASIDE


def test_last_loop_retries_after_a_crash_but_not_after_an_error() -> None:
    found = table("ab")
    fail(found, "a", 0.0, ends=True)
    assert found.assign("b", 1, 30.0) == []
    found = table("ab")
    assert found.assign("a", 1, 0.0)
    found.leave("a", 0.0)
    ((number, who),) = found.deaths
    found.settle(found.tried(number, "", who, "its worker has died", None), 0.0)
    assert found.assign("b", 1, 0.0)


def test_items_of_a_dead_worker_are_assigned_singly() -> None:
    found = table("ab", 20)
    assert len(found.assign("a", 9, 0.0)) == 9
    found.leave("a", 0.0)
    assert found.deaths == []
    assert [len(found.assign("b", 9, 0.0)) for _ in range(10)] == [1] * 9 + [9]


def test_largest_failure_history_fits_a_record_and_malformed_ones_are_ignored() -> None:
    trial = ItemAttempts(2**53, "p" * (MAX_POSITION - 2), 99, "ä" * 999, "h" * 64 + ":4194304", "c" * 16, order="f" * 8)
    shelf = FailureStore(open_register("memory://shelf"), "f" * 80)
    shelf.keep(trial)
    assert shelf.read() == [replace(trial, error=shortened(trial.error))]
    assert len(json.dumps(trial.note())) < MAX_RECORD_BYTES - 400
    assert len(shortened(trial.error)) > LONGEST_ERROR / 7
    shelf.clear(trial.number)
    assert shelf.read() == []
    assert read({**trial.note(), "state": "lost"}) is read({}) is None
    assert place_of("letters", 0) == "letters/failed item 0"


def test_error_is_described_in_one_line_with_its_cause() -> None:
    error = ValueError("line 7\nand more")
    error.__cause__ = KeyError("name")
    assert told(error) == "ValueError: line 7 (caused by KeyError: 'name')"


def left(seen: list[str]) -> Iterator[int]:
    """Yield numbers, and record why the loop exited."""
    before = unowned()
    try:
        yield from range(3)
    except GeneratorExit:
        frame = inspect.currentframe()
        assert frame
        seen.append(error_in(frame.f_back, before))
        raise


def raising(seen: list[str]) -> None:
    for number in left(seen):
        raise ValueError(f"bad {number}")


def refused(seen: list[str]) -> None:
    for _ in left(seen):
        try:
            raise ValueError("bad 0")
        except KeyError:
            pass


def wrapped(seen: list[str]) -> None:
    for _ in (number for number in left(seen)):
        raise ValueError("bad 0")


def breaking(seen: list[str]) -> None:
    errors = []
    for number in left(seen):
        try:
            raise ValueError(number)
        except ValueError as exc:
            errors.append(exc)
        if number:
            break


def returning(seen: list[str]) -> None:
    for _ in left(seen):
        return


@pytest.mark.parametrize("loop", [raising, refused, wrapped, breaking, returning])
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


def interrupted(seen: list[str]) -> None:
    for _ in left(seen):
        signal.raise_signal(signal.SIGINT)


def exiting(seen: list[str]) -> None:
    for _ in left(seen):
        sys.exit("bad 0")


@pytest.mark.parametrize("loop", [interrupted, exiting])
def test_ctrl_c_and_sys_exit_are_not_item_failures(loop: Callable[[list[str]], None]) -> None:
    seen: list[str] = []
    with pytest.raises((KeyboardInterrupt, SystemExit)):
        loop(seen)
    assert seen == [""]
