"""The guarantees of `TupleSpace`, mostly on a fake clock."""

import itertools
import queue
import re
import sys
import threading
import tracemalloc
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from datetime import timedelta
from math import inf
from types import FrameType
from typing import Any

import pytest

from discovery import TupleSpace
from discovery.errors import BadTemplate, BadTime, BadTuple, RequestCanceled, RequestExpired
from discovery.tuples import Request, SimpleRenewer, TupleEvent
from discovery.tuples.index import MAX_COMBINED_INDEXES
from tests.support.clock import ManualClock
from tests.support.forks import in_fork
from tests.support.waiting import until

TIMEOUT_SECONDS = 10.0  # real-time limit for waiting on another thread


@pytest.fixture
def clock() -> ManualClock:
    return ManualClock()


@pytest.fixture
def space(clock: ManualClock) -> Iterator[TupleSpace]:
    with TupleSpace(clock, background=False) as space:
        yield space


@pytest.fixture
def threaded_space() -> Iterator[TupleSpace]:
    """A space with the real clock and a background thread."""
    with TupleSpace() as space:
        yield space


class ScriptedRenewer:
    """A renewer that returns, or raises, the given responses in order."""

    def __init__(self, *answers: float | bool | Exception | None) -> None:
        self.answers = list(answers)
        self.asked = threading.Semaphore(0)

    def renew(self) -> Any:
        self.asked.release()
        answer = self.answers.pop(0)
        if isinstance(answer, Exception):
            raise answer
        return answer


class RaisingMatcher:
    def matches(self, value: object) -> bool:
        raise RuntimeError("out of order")


def gone(space: TupleSpace, template: tuple[object, ...]) -> bool:
    try:
        space.read(template, timeout=0)
    except RequestExpired:
        return True
    return False


# reading and taking


def test_read_leaves_the_tuple_and_take_removes_it(space: TupleSpace) -> None:
    space.write(("hello", 1))
    assert space.read(("hello", None)) == ("hello", 1)
    assert space.take(("hello", None)) == ("hello", 1)
    assert gone(space, ("hello", None))


def test_oldest_match_is_returned(space: TupleSpace) -> None:
    for number in range(5):
        space.write(("job", number))
    assert space.read(("job", None)) == ("job", 0)
    assert [space.take(("job", None))[1] for _ in range(5)] == [0, 1, 2, 3, 4]


def test_read_all_returns_every_match_oldest_first(space: TupleSpace) -> None:
    for name in ("b", "a", "b"):
        space.write((name, len(space)))
    assert space.read_all(("b", None)) == [("b", 0), ("b", 2)]
    assert space.read_all(("c", None)) == []
    assert len(space) == 3


def test_tuples_are_copied_on_write_and_read(space: TupleSpace) -> None:
    fields = ["list", 1]
    space.write(fields)
    fields[1] = 2
    assert space.read(("list", None)) == ("list", 1)
    space.write({"count": 1})
    space.read({"count": int})["count"] = 2
    assert space.read({"count": int}) == {"count": 1}


@pytest.mark.parametrize("bad", ["text", 5, None, {1: 2}])
def test_invalid_tuple_is_rejected(space: TupleSpace, bad: Any) -> None:
    with pytest.raises(BadTuple, match=re.escape(repr(bad))):
        space.write(bad)


@pytest.mark.parametrize("literal", ["x", 1, True, (1, 2), [1, 2], {1}, frozenset({1}), None])
def test_literal_in_any_field_is_found(space: TupleSpace, literal: object) -> None:
    for round_ in range(2):
        for other in ("y", 2, False, (2,), [3], {4}, frozenset({5})):
            space.write((other, round_, other))
        space.write((literal, round_, literal))
        assert space.read((literal, round_, None)) in ((literal, round_, literal), ("y", round_, "y"))
        assert (literal, round_, literal) in space.read_all((None, round_, literal))


def test_index_of_unique_values_uses_little_memory(space: TupleSpace) -> None:
    """A dictionary per unique value would cost 400 bytes."""
    tuples = [(f"name {number}", number, f"address {number}") for number in range(2000)]
    space.write_all(tuples)
    tracemalloc.start()
    for template in (("name 7", None, None), (None, 7, None), (None, None, "address 7")):
        assert space.read(template, 0) == tuples[7]
    used = tracemalloc.get_traced_memory()[0] / len(tuples)
    tracemalloc.stop()
    assert used < 3 * 150


def test_equal_hashable_and_unhashable_values_keep_their_order(space: TupleSpace) -> None:
    space.write(({1}, "set"))
    space.write((frozenset({1}), "frozenset"))
    space.write(("another", "so that a scan of all is not the shortest way"))
    assert space.read_all((frozenset({1}), None)) == [({1}, "set"), (frozenset({1}), "frozenset")]


# timeouts and cancelling


def test_zero_timeout_does_not_wait(space: TupleSpace) -> None:
    with pytest.raises(RequestExpired, match=re.escape("('job', None)")):
        space.take(("job", None), timeout=0)


def test_request_expires_at_its_timeout(space: TupleSpace, clock: ManualClock) -> None:
    request = space.taking(("job",), timeout=5)
    clock.advance(4.9)
    space.sweep()
    assert request.state == "waiting"
    clock.advance(0.1)
    space.sweep()
    with pytest.raises(RequestExpired, match="job"):
        request.result()


def test_expired_request_is_not_served_even_before_a_sweep(space: TupleSpace, clock: ManualClock) -> None:
    late, patient = space.taking(("job",), timeout=5), space.taking(("job",))
    clock.advance(6)
    space.write(("job",))
    assert (late.state, patient.state) == ("failed", "held")


def test_write_wakes_a_blocked_take(threaded_space: TupleSpace) -> None:
    taken: queue.Queue[Any] = queue.Queue()
    thread = threading.Thread(target=lambda: taken.put(threaded_space.take(("job", None))))
    thread.start()
    threaded_space.write(("job", 1))
    assert taken.get(timeout=TIMEOUT_SECONDS) == ("job", 1)
    thread.join()


@pytest.mark.parametrize("lifetime", [sys.maxsize, 1e300, timedelta.max, SimpleRenewer(sys.maxsize)], ids=str)
def test_very_long_lifetime_does_not_stop_timeouts(threaded_space: TupleSpace, lifetime: Any) -> None:
    threaded_space.write(("setting",), expires=lifetime)
    until(lambda: threaded_space._sweeper_wakes > 0, "the background thread to schedule that expiry")
    request = threaded_space.taking(("job",), timeout=0.01)
    assert request.wait(TIMEOUT_SECONDS)
    assert isinstance(request.error, RequestExpired)


def test_request_that_arrives_as_the_idle_sleep_ends_times_out(threaded_space: TupleSpace) -> None:
    late_requests = queue.Queue[Request]()
    wait = threaded_space._wake.wait

    def time_out_just_before_a_request(seconds: float) -> bool:
        """Act as `Condition.wait` does if another thread gets the lock between its timeout and its return."""
        if threaded_space._sweeper_wakes != inf:
            return wait(seconds)
        threaded_space._wake.wait = wait  # type: ignore[method-assign]
        threaded_space._lock.release()
        late_requests.put(threaded_space.taking(("job",), timeout=0.01))
        threaded_space._lock.acquire()
        return False

    threaded_space._wake.wait = time_out_just_before_a_request  # type: ignore[method-assign, assignment]
    threaded_space.taking(("starts the thread",), timeout=0.01)
    request = late_requests.get(timeout=TIMEOUT_SECONDS)
    assert request.wait(TIMEOUT_SECONDS)
    assert isinstance(request.error, RequestExpired)


def test_callback_that_exits_does_not_stop_timeouts(clock: ManualClock) -> None:
    with TupleSpace(clock) as space:
        space.taking(("job",), timeout=0.01).add_done_callback(lambda _: sys.exit())
        request = space.taking(("job",), timeout=0.02)
        clock.advance(1)
        assert request.wait(TIMEOUT_SECONDS)
        assert isinstance(request.error, RequestExpired)


def test_callback_can_exit_the_thread_of_the_application(space: TupleSpace) -> None:
    space.reading(("stop",)).add_done_callback(lambda _: sys.exit())
    with pytest.raises(SystemExit):
        space.write(("stop",))


def test_blocked_take_times_out(threaded_space: TupleSpace) -> None:
    with pytest.raises(RequestExpired):
        threaded_space.take(("job",), timeout=0.01)


def test_waiting_request_can_be_cancelled_once(space: TupleSpace) -> None:
    request = space.taking(("job",))
    assert request.cancel()
    assert not request.cancel()
    with pytest.raises(RequestCanceled):
        request.result()
    space.write(("job",))
    assert space.take(("job",), timeout=0) == ("job",)


@pytest.mark.parametrize("bad", [-1, "soon", True, float("nan")])
def test_invalid_duration_is_rejected(space: TupleSpace, bad: Any) -> None:
    for call in (space.read, space.write, lambda fields, time: space.notify(None, fields, time)):
        with pytest.raises(BadTime, match=re.escape(repr(bad))):
            call(("a",), bad)


def test_close_ends_all_requests_and_streams(clock: ManualClock) -> None:
    space = TupleSpace(clock, background=False)
    request, stream = space.taking(("a",)), space.notify(None, ("a",))
    space.close()
    with pytest.raises(RequestCanceled, match="closed"):
        request.result()
    assert list(stream) == [TupleEvent("close", None)]
    for call in (space.write, space.read, space.take, lambda fields: space.notify(None, fields)):
        with pytest.raises(RequestCanceled, match="closed"):
            call(("a",))


# fairness and two-phase takes


def test_waiting_takers_are_served_in_arrival_order(space: TupleSpace) -> None:
    first, second, third = space.taking((None, None)), space.taking(("job", None)), space.taking(("job", int))
    for number in range(3):
        space.write(("job", number))
    assert [request.result()[1] for request in (first, second, third)] == [0, 1, 2]


def test_waiting_readers_are_served_before_takers(space: TupleSpace) -> None:
    taker, readers = space.taking(("go",)), [space.reading(("go",)) for _ in range(3)]
    space.write(("go",))
    assert [reader.result() for reader in readers] == [("go",)] * 3
    assert taker.result() == ("go",)


def test_held_tuple_is_hidden(space: TupleSpace) -> None:
    space.write(("job",))
    request = space.taking(("job",))
    assert request.result() == ("job",)
    assert gone(space, ("job",))
    assert len(space) == 1
    request.confirm()
    request.confirm()
    assert len(space) == 0
    assert not request.cancel()


def test_put_back_tuple_keeps_its_position(space: TupleSpace) -> None:
    for number in range(3):
        space.write(("job", number))
    request = space.taking(("job", None))
    assert request.cancel()
    assert [space.take(("job", None))[1] for _ in range(3)] == [0, 1, 2]
    with pytest.raises(RequestCanceled):
        request.confirm()


def test_put_back_tuple_goes_to_a_waiting_taker(space: TupleSpace) -> None:
    space.write(("job",))
    dying = space.taking(("job",))
    waiting = space.taking(("job",))
    dying.cancel()
    assert waiting.result() == ("job",)


def test_taking_confirms_on_success_and_puts_back_on_error(space: TupleSpace) -> None:
    space.write(("job", 1))
    with pytest.raises(ZeroDivisionError), space.taking(("job", None)) as job:
        1 / (job[1] - 1)
    with space.taking(("job", None)) as job:
        assert job == ("job", 1)
    assert len(space) == 0


def test_take_all_returns_oldest_first_without_waiting(space: TupleSpace) -> None:
    takes = space.notify("take", ("job", None))
    entries = space.write_all([("job", number) for number in range(4)])
    assert space.take_all(("job", None), 0) == []
    assert space.take_all(("job", None), 3) == [("job", 0), ("job", 1), ("job", 2)]
    assert space.take_all(("job", None)) == [("job", 3)]
    assert space.take_all(("job", None)) == []
    assert [takes.get(0).tuple[1] for _ in entries] == [0, 1, 2, 3]
    assert not any(entry.alive for entry in entries)
    with pytest.raises(ValueError, match="-1"):
        space.take_all(("job", None), -1)


def test_cancelled_batch_is_put_back_together(space: TupleSpace) -> None:
    space.write_all([("job", number) for number in range(3)])
    with suppress(LookupError), space.taking_all(("job", None), 2) as jobs:
        assert jobs == [("job", 0), ("job", 1)]
        assert space.take_all(("job", None)) == [("job", 2)]
        waiting = space.taking(("job", 1))
        raise LookupError
    assert waiting.result() == ("job", 1)
    with space.taking_all(("job", None)) as jobs:
        assert jobs == [("job", 0)]
    batch = space.taking_all(("job", None))
    assert batch.cancel()
    assert not batch.cancel()
    with pytest.raises(RequestCanceled):
        batch.confirm()
    assert repr(batch) == "<BatchRequest of 0 tuples, failed>"
    waiting.cancel()
    assert space.read_all(("job", None)) == [("job", 1)]


def test_write_all_is_atomic(space: TupleSpace) -> None:
    for tuples, expires, error in (([("n", 1), "text"], None, BadTuple), ([("n", 1)], -1, BadTime)):
        with pytest.raises(error):
            space.write_all(tuples, expires)  # type: ignore[arg-type]
    assert len(space) == 0
    waiting = space.taking(("n", 2))
    assert [entry.stored for entry in space.write_all([("n", 1), ("n", 2)], 5)] == [("n", 1), ("n", 2)]
    assert waiting.result() == ("n", 2)


def test_failed_move_keeps_the_tuple(space: TupleSpace) -> None:
    space.write(("job", 1))
    space.write(("job", 2))

    def full(_: object) -> None:
        raise OSError("disk full")

    with pytest.raises(OSError, match="disk full"):
        space.move(full, ("job", None))
    arrived: list[object] = []
    assert space.move(arrived.append, ("job", None)) == ("job", 1)
    assert arrived == [("job", 1)]
    assert space.read_all(("job", None)) == [("job", 2)]


def test_done_callback_runs_once(space: TupleSpace) -> None:
    results: list[tuple[Request, object]] = []

    def callback(request: Request) -> None:
        request.confirm()
        results.append((request, request.result()))

    request = space.taking(("job", None))
    request.add_done_callback(callback)
    assert not request.wait(0)
    space.write(("job", 1))
    space.write(("job", 2))
    early = space.taking(("job", None))
    early.add_done_callback(callback)
    assert results == [(request, ("job", 1)), (early, ("job", 2))]
    assert len(space) == 0


def test_done_callback_exception_is_logged(space: TupleSpace, caplog: pytest.LogCaptureFixture) -> None:
    request = space.reading(("job",))
    request.add_done_callback(lambda _: 1 / 0)
    space.write(("job",))
    assert "ZeroDivisionError" in caplog.text


def test_raising_template_fails_only_its_own_request(space: TupleSpace) -> None:
    request, stream = space.taking((RaisingMatcher(),)), space.notify("write", (RaisingMatcher(),))
    space.write(("a",))
    with pytest.raises(BadTemplate, match="out of order"):
        request.result()
    assert [event.kind for event in stream] == ["close"]
    with pytest.raises(BadTemplate, match="out of order"):
        space.read((RaisingMatcher(),))


def test_ten_threads_share_a_counter_without_lost_updates(threaded_space: TupleSpace) -> None:
    threaded_space.write(("counter", 0))

    def count() -> None:
        for _ in range(100):
            _, number = threaded_space.take(("counter", None))
            threaded_space.write(("counter", number + 1))

    threads = [threading.Thread(target=count) for _ in range(10)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    assert threaded_space.read(("counter", None)) == ("counter", 1000)


def test_concurrent_takers_get_each_tuple_once(threaded_space: TupleSpace) -> None:
    got: queue.Queue[int] = queue.Queue()

    def take(drops: bool) -> None:
        for turn in range(10_000):
            try:
                request = threaded_space.taking(("n", None))
                number = request.result()[1]
            except RequestCanceled:
                return
            if drops and turn % 2:
                request.cancel()
            else:
                request.confirm()
                got.put(number)

    threads = [threading.Thread(target=take, args=(index < 2,)) for index in range(8)]
    for thread in threads:
        thread.start()
    for number in range(1000):
        threaded_space.write(("n", number))
    assert sorted(got.get(timeout=TIMEOUT_SECONDS) for _ in range(1000)) == list(range(1000))
    threaded_space.close()
    for thread in threads:
        thread.join()
    assert got.empty()


# expiry


def test_expired_tuple_is_never_returned(space: TupleSpace, clock: ManualClock) -> None:
    entry = space.write(("a",), expires=5)
    clock.advance(4.9)
    assert entry.alive
    assert not gone(space, ("a",))
    clock.advance(0.1)
    assert not entry.alive
    assert gone(space, ("a",))
    assert space.read_all(("a",)) == []
    assert len(space) == 0


def test_entry_can_be_renewed_until_it_expires(space: TupleSpace, clock: ManualClock) -> None:
    entry = space.write(("a",), expires=5)
    clock.advance(4)
    assert entry.renew(5)
    clock.advance(4)
    assert entry.renew(None)
    clock.advance(10**9)
    assert entry.renew(1)
    clock.advance(1)
    assert not entry.renew(5)
    assert gone(space, ("a",))


def test_entry_can_be_cancelled_once(space: TupleSpace) -> None:
    entry = space.write(("a",))
    assert entry.cancel()
    assert not entry.cancel()
    assert not entry.alive
    assert gone(space, ("a",))


def test_held_tuple_whose_entry_was_cancelled_is_not_put_back(space: TupleSpace) -> None:
    entry = space.write(("a",))
    request = space.taking(("a",))
    assert not entry.cancel()
    request.cancel()
    assert gone(space, ("a",))
    assert len(space) == 0


def test_held_tuple_that_expired_can_be_confirmed_but_not_put_back(space: TupleSpace, clock: ManualClock) -> None:
    space.write(("a",), expires=5)
    space.write(("b",), expires=5)
    kept, dropped = space.taking(("a",)), space.taking(("b",))
    clock.advance(6)
    kept.confirm()
    dropped.cancel()
    assert kept.result() == ("a",)
    assert len(space) == 0


def test_zero_expiry_expires_immediately(space: TupleSpace) -> None:
    waiting = space.taking(("a",))
    assert not space.write(("a",), expires=0).alive
    assert waiting.state == "waiting"


def test_reprs_show_the_state(space: TupleSpace) -> None:
    assert repr(space.write(("a",), expires=5)) == "<Entry ('a',), 5.0 s left>"
    assert repr(space.write(("b",))) == "<Entry ('b',), no expiry>"
    assert repr(space.taking(("c",))) == "<Request to take ('c',), waiting>"
    assert repr(space) == "<TupleSpace of 2 tuples, 1 waiting, 0 listening>"


# renewers


def test_renewer_keeps_a_tuple_alive_until_it_returns_false(space: TupleSpace, clock: ManualClock) -> None:
    renewer = ScriptedRenewer(2, 2, 2, False)
    space.write(("a",), expires=renewer)
    for _ in range(59):
        clock.advance(0.1)
        space.sweep()
        assert not gone(space, ("a",))
    clock.advance(0.1 + 1e-9)
    assert gone(space, ("a",))
    assert renewer.answers == []


def test_renewer_that_returns_none_is_not_called_again(space: TupleSpace, clock: ManualClock) -> None:
    entry = space.write(("a",), expires=ScriptedRenewer(2, None))
    for _ in range(5):
        clock.advance(1.9)
        space.sweep()
    assert repr(entry) == "<Entry ('a',), no expiry>"


@pytest.mark.parametrize("answer", [OSError("unreachable"), -1, "soon", True])
def test_failing_renewer_is_logged_and_lets_the_tuple_expire(
    space: TupleSpace, clock: ManualClock, caplog: pytest.LogCaptureFixture, answer: Any
) -> None:
    entry = space.write(("a",), expires=ScriptedRenewer(2, answer))
    clock.advance(1.9)
    space.sweep()
    assert entry.alive
    assert "ScriptedRenewer" in caplog.text
    clock.advance(0.1)
    assert gone(space, ("a",))


def test_first_renewer_failure_propagates_to_the_writer(space: TupleSpace) -> None:
    with pytest.raises(OSError, match="unreachable"):
        space.write(("a",), expires=ScriptedRenewer(OSError("unreachable")))
    assert len(space) == 0


def test_renewer_can_receive_its_tuple(space: TupleSpace, clock: ManualClock) -> None:
    seen: list[object] = []

    class RecordingRenewer:
        def renew(self, fields: object) -> float:
            seen.append(fields)
            return 2

    space.write(("a", 1), expires=RecordingRenewer())
    clock.advance(1.9)
    space.sweep()
    assert seen == [("a", 1), ("a", 1)]


def test_tuple_is_hidden_while_its_renewal_is_overdue(space: TupleSpace, clock: ManualClock) -> None:
    space.write(("a", 1), expires=SimpleRenewer(2))
    space.write(("a", 2))
    clock.advance(100)
    assert space.read_all(("a", None)) == [("a", 2)]
    space.sweep()
    assert space.read_all(("a", None)) == [("a", 1), ("a", 2)]


def test_late_renewal_serves_a_waiting_taker(space: TupleSpace, clock: ManualClock) -> None:
    space.write(("a",), expires=SimpleRenewer(2))
    clock.advance(100)
    request = space.taking(("a",))
    space.sweep()
    assert request.state == "held"


def test_late_renewal_does_not_revive_a_cancelled_tuple(space: TupleSpace, clock: ManualClock) -> None:
    entry = space.write(("a",), expires=SimpleRenewer(2))
    clock.advance(100)
    assert gone(space, ("a",))
    assert entry.cancel()
    space.sweep()
    assert gone(space, ("a",))


def test_hung_renewer_does_not_delay_others(threaded_space: TupleSpace) -> None:
    hanging, released = threading.Event(), threading.Event()

    class Hanging:
        def renew(self) -> float:
            if hanging.is_set():
                released.wait(TIMEOUT_SECONDS)
            hanging.set()
            return 0.01

    stuck = threaded_space.write(("stuck",), expires=Hanging())
    stream = threaded_space.notify("delete", (str,))
    renewer = ScriptedRenewer(0.02, 0.02, 0.02, False)
    threaded_space.write(("renewed",), expires=renewer)
    assert all(renewer.asked.acquire(timeout=TIMEOUT_SECONDS) for _ in range(4))
    assert stream.get(TIMEOUT_SECONDS) == TupleEvent("delete", ("renewed",))
    assert not stuck.alive
    released.set()


# events


def test_listener_receives_matching_events_in_order(space: TupleSpace, clock: ManualClock) -> None:
    stream = space.notify(None, ("a", None), expires=60)
    space.write(("b", 0))
    space.write(("a", 1), expires=30)
    space.take(("a", None))
    space.write(("a", 2)).cancel()
    space.write(("a", 3), expires=30)
    clock.advance(30)
    space.sweep()
    clock.advance(30)
    space.sweep()
    assert [event[:2] for event in stream] == [
        ("write", ("a", 1)),
        ("take", ("a", 1)),
        ("write", ("a", 2)),
        ("delete", ("a", 2)),
        ("write", ("a", 3)),
        ("delete", ("a", 3)),
        ("close", None),
    ]


@pytest.mark.parametrize("kind", ["write", "take", "delete", "close"])
def test_listener_filters_by_kind(space: TupleSpace, kind: Any) -> None:
    stream = space.notify(kind, (None,))
    space.write(("a",))
    space.take(("a",))
    space.write(("a",)).cancel()
    assert stream.cancel()
    assert not stream.cancel()
    assert {event.kind for event in stream} == {kind, "close"}


def test_unknown_event_kind_is_rejected(space: TupleSpace) -> None:
    with pytest.raises(ValueError, match="'wrote'"):
        space.notify("wrote", (None,))  # type: ignore[arg-type]


def test_take_event_is_emitted_only_on_confirm(space: TupleSpace) -> None:
    space.write(("a",))
    stream = space.notify(None, ("a",))
    space.taking(("a",)).cancel()
    held = space.taking(("a",))
    with pytest.raises(RequestExpired):
        stream.get(timeout=0)
    held.confirm()
    assert stream.get() == TupleEvent("take", ("a",))


def test_slow_listener_gets_the_missed_count(space: TupleSpace) -> None:
    stream = space.notify("write", (int,), limit=3)
    for number in range(10):
        space.write((number,))
    assert stream.get() == TupleEvent("write", (7,), missed=7)
    assert stream.get() == TupleEvent("write", (8,))
    space.write((10,))
    stream.cancel()
    assert list(stream) == [TupleEvent("write", (9,)), TupleEvent("write", (10,)), TupleEvent("close", None)]
    with pytest.raises(RequestCanceled):
        stream.get()


def test_event_or_expiry_wakes_a_blocked_listener(threaded_space: TupleSpace) -> None:
    with ThreadPoolExecutor() as threads:
        event = threads.submit(threaded_space.notify("write", ("a",)).get)
        threaded_space.write(("a",))
        assert event.result(TIMEOUT_SECONDS).kind == "write"
        assert (
            threads.submit(threaded_space.notify("write", ("a",), expires=0.05).get).result(TIMEOUT_SECONDS).kind
            == "close"
        )


# cleanup


def test_finished_tuples_and_requests_leak_no_memory(space: TupleSpace, clock: ManualClock) -> None:
    wait: list[Callable[[], object]] = []
    for number in range(1000):
        space.write((number, "a"), expires=3600)
        space.take((number, "a"))
        wait.append(space.taking(("never", number), timeout=3600).cancel)
    for cancel in wait:
        cancel()
    assert len(space) == 0
    assert not space._state.items._tables
    assert not space._state.takers._tables
    assert len(space._state.deadlines._heap) <= 64


def test_ctrl_c_during_indexing_hides_no_tuple(space: TupleSpace) -> None:
    """The first query on a field indexes every tuple, which can take seconds."""

    class Name:
        def __hash__(self) -> int:
            if signals:
                raise signals.pop()
            return 1

    signals = list[type[BaseException]]()
    space.write_all([("job", "a"), ("job", Name()), ("job", "b")])
    signals.append(KeyboardInterrupt)
    with pytest.raises(KeyboardInterrupt):
        space.take(("job", "b"), 0)
    assert space.take(("job", "b"), 0) == ("job", "b")


def test_ctrl_c_never_leaves_the_lock_held(clock: ManualClock) -> None:

    def interrupt(frame: FrameType, event: str, argument: object) -> None:
        nonlocal calls
        calls -= frame.f_globals["__name__"] == TupleSpace.__module__
        if calls == 0:
            calls -= 1
            raise KeyboardInterrupt

    interrupted, before = 0, sys.gettrace()
    while True:
        space = TupleSpace(clock, background=False)
        calls = interrupted + 1
        sys.settrace(interrupt)
        try:
            space.write(("job", 1))
            space.take(("job", None))
            break
        except KeyboardInterrupt:
            interrupted += 1
        finally:
            sys.settrace(before)
        assert not space._lock.locked()
        space.close()
    assert interrupted > 10


# forks


@pytest.mark.parametrize("is_inherited", [False, True])
def test_timeout_fires_in_a_forked_child(clock: ManualClock, is_inherited: bool) -> None:
    def times_out() -> bool:
        request = inherited if is_inherited else space.taking(("job",), timeout=0.01)
        clock.advance(1)
        return request.wait() and isinstance(request.error, RequestExpired)

    with TupleSpace(clock) as space:
        inherited = space.taking(("job",), timeout=0.01)
        with space._lock:  # as the background thread may hold it
            assert in_fork(times_out)


def test_forked_child_leaves_inherited_renewers_to_sweep(clock: ManualClock) -> None:
    def child() -> bool:
        replaced.renew(SimpleRenewer(0.02))
        space.write(("own",), SimpleRenewer(0.02))
        clock.advance(1)
        until(lambda: space.read_all((None,)) == [("replaced",), ("own",)])
        assert parents.answers == [None]
        space.sweep()
        return not gone(space, ("inherited",))

    with TupleSpace(clock) as space:
        parents = ScriptedRenewer(0.01, None)
        space.write(("inherited",), parents)
        replaced = space.write(("replaced",), SimpleRenewer(0.01))
        assert in_fork(child)


class Unprintable:
    def matches(self, value: object) -> bool:
        if value == "poison":
            raise ValueError(self)
        return False

    def __repr__(self) -> str:
        raise LookupError("its session has ended")


def doubled(times: int) -> list[Any]:
    return [doubled(times - 1)] * 2 if times else []


@pytest.mark.parametrize("make", [Unprintable, lambda: 10**5000, lambda: "x" * 10**6, lambda: doubled(40)])
@pytest.mark.parametrize("timeout", [0, 0.01])
def test_template_that_cannot_be_printed_times_out_like_any_other(make: Any, timeout: float) -> None:
    with TupleSpace() as space:
        for template in (("order", make()), ("job", None)):
            with pytest.raises(RequestExpired) as expired:
                space.take(template, timeout=timeout)
            assert len(str(expired.value)) < 300


def test_failing_pattern_that_cannot_be_printed_is_a_bad_template() -> None:
    with TupleSpace() as space:
        space.write(("poison",))
        with pytest.raises(BadTemplate):
            space.take((Unprintable(),), timeout=0)


@pytest.mark.parametrize("make", [tuple, lambda values: dict(zip("cba", values, strict=True))], ids=["tuple", "dict"])
def test_only_the_tuples_with_all_literals_of_a_template_are_examined(make: Any) -> None:
    class Counting:
        calls = 0

        def matches(self, _value: object) -> bool:
            self.calls += 1
            return True

    with TupleSpace() as space:
        for number in range(50):
            for kind, region in itertools.product(("bill", "ship"), ("us", "eu")):
                space.write(make((number, kind, region)))
        counting = Counting()
        taken = [space.take(make((counting, "ship", "eu")), timeout=0) for _ in range(50)]
    assert taken == [make((number, "ship", "eu")) for number in range(50)]
    assert counting.calls == 50


def test_templates_with_many_combinations_of_literals_build_a_bounded_number_of_indexes() -> None:
    with TupleSpace() as space:
        for bits in itertools.product((0, 1), repeat=6):
            space.write(bits)
        for template in itertools.product((None, 1), repeat=6):
            assert len(space.read_all(template)) == 2 ** template.count(None)
        assert len(space._state.items._tables[6].indexes) == 6 + MAX_COMBINED_INDEXES
