"""What becomes of an item whose work fails: who tries it next, after which pause, and when it is set aside."""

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
    """A table with so many items, and loops that were there before its feeder."""
    made = GrowingTable(Progress(), size=0, fence=first_fence(1), timeout=TIMEOUT, now=0.0, attempts=attempts)
    for loop in loops:
        made.join(loop, f"{loop}:1", {}, 0.0)
    while made.size < items:
        assert made.grow(items)
    return made


def fail(found: GrowingTable, loop: str, now: float, *, ends: bool) -> ItemAttempts:
    """Let a loop take the one item that is ready, and fail; `ends`: the error ends the loop."""
    (assignment,) = found.assign(loop, 1, now)
    assert found.accept(loop, assignment.number, assignment.fence)
    trial = found.tried(assignment.number, loop, "host:1", "ValueError", None)
    found.settle(trial, now)
    if ends:
        found.leave(loop, now)
    return trial


def test_an_item_that_always_fails_is_set_aside() -> None:
    """After pauses that grow, shorter for others than for the loop that has failed. Then the table is over."""
    found = table("ab")
    fail(found, "a", 0.0, ends=False)
    assert found.assign("b", 1, 0.9 * FIRST_PAUSE) == found.assign("a", 1, 1.9 * FIRST_PAUSE) == []
    fail(found, "b", FIRST_PAUSE, ends=False)
    assert found.assign("a", 1, 2.9 * FIRST_PAUSE) == []
    trial = fail(found, "a", 3 * FIRST_PAUSE, ends=False)
    assert (trial.state, trial.attempts, found.aside, found.all_done) == (AttemptState.ASIDE, 3, 1, True)


def test_nothing_is_set_aside_while_nothing_is_done() -> None:
    """Unless all that are left have failed. A database may be restarted, and then every item fails."""
    found = table("ab", items=3)
    for now in (0.0, 10.0, 20.0, 30.0):
        assert fail(found, "a", now, ends=False).state is AttemptState.TRIED
    first, second = found.assign("b", 2, 30.0)
    for each in (first, second):
        found.end("b", each.number, each.fence, ItemOutcome.DONE, 30.0)
    trial = fail(found, "a", 50.0, ends=False)
    assert (trial.state, trial.attempts) == (AttemptState.ASIDE, 5)
    trials = [ItemAttempts(0, attempts=2, consumer="a")]  # and the feeder has died of it, too
    after = GrowingTable(Progress(), size=2, fence=first_fence(2), timeout=TIMEOUT, now=0.0, trials=trials, attempts=3)
    after.join("new", "new:1", {}, 0.0)
    assert fail(after, "new", 0.0, ends=False).state is AttemptState.TRIED


def test_a_bad_item_does_not_end_all_loops() -> None:
    """One other loop tries it, and then only loops that begin later. If none comes, it is set aside."""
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


def test_the_last_loop_is_spared() -> None:
    """An item that has ended the other one would end it, too. But a process may die for any reason."""
    found = table("ab")
    fail(found, "a", 0.0, ends=True)
    assert found.assign("b", 1, 30.0) == []
    found = table("ab")
    assert found.assign("a", 1, 0.0)
    found.leave("a", 0.0)
    ((number, who),) = found.deaths
    found.settle(found.tried(number, "", who, "its worker has died", None), 0.0)
    assert found.assign("b", 1, 0.0)


def test_the_items_of_a_dead_worker_are_dealt_one_by_one() -> None:
    """So we learn of which it has died. What it had not yet reported may be quick."""
    found = table("ab", 20)
    assert len(found.assign("a", 9, 0.0)) == 9
    found.leave("a", 0.0)
    assert found.deaths == []
    assert [len(found.assign("b", 9, 0.0)) for _ in range(10)] == [1] * 9 + [9]


def test_the_longest_trial_fits_into_a_record() -> None:
    """And what nobody of us has written is ignored."""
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


def test_an_error_is_told_in_a_line() -> None:
    """With its cause."""
    error = ValueError("line 7\nand more")
    error.__cause__ = KeyError("name")
    assert told(error) == "ValueError: line 7 (caused by KeyError: 'name')"


def left(seen: list[str]) -> Iterator[int]:
    """Numbers, and why the loop over them is left."""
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
def test_it_is_known_why_a_loop_was_left(loop: Callable[[list[str]], None]) -> None:
    """Python does not say it: an error in the body looks like `break`."""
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
def test_ctrl_c_and_sys_exit_are_no_failures_of_an_item(loop: Callable[[list[str]], None]) -> None:
    """So it has as many attempts as before."""
    seen: list[str] = []
    with pytest.raises((KeyboardInterrupt, SystemExit)):
        loop(seen)
    assert seen == [""]
