"""A round's threads, and the hook that holds their events back."""

import math
import threading
import time

from election import Event
from election.events import EventKind
from election.request_queue import current_deadline
from politics.runtime.rounds import PausableHook, try_together
from tests.support.waiting import DEADLINE


def test_steps_run_at_once_and_a_failed_one_has_no_result():
    all_started = threading.Barrier(3, timeout=DEADLINE)

    def invert(number):
        all_started.wait()
        return 1 / number

    assert try_together(invert, [0, 1, 2]) == {1: 1.0, 2: 0.5}


def test_steps_have_a_queue_deadline_that_lies_ahead():
    started_at = time.monotonic()
    deadlines = try_together(lambda _item: current_deadline(), "ab")
    assert all(started_at + 1 < deadlines[item] < math.inf for item in "ab")


def test_round_that_runs_out_of_threads_leaves_two_for_its_steps(monkeypatch):
    start, started = threading.Thread.start, []

    def count_free_threads(_item=None):
        return 5 - sum(thread.is_alive() for thread in started)

    def start_if_free(thread):
        if not count_free_threads():
            raise RuntimeError("can't start new thread")
        started.append(thread)
        start(thread)

    monkeypatch.setattr(threading.Thread, "start", start_if_free)
    free_threads = try_together(count_free_threads, "abcdefgh")
    assert free_threads.keys() == set("abc")
    assert min(free_threads.values()) == 2


def test_event_that_arrives_during_resume_keeps_its_order():
    first, second, third, fourth = (Event(EventKind.RENEWED, "job", fence) for fence in range(4))
    seen = []

    def on_event(event):
        seen.append(event)
        if event is first:
            hook(third)
            raise ValueError("which must not lose the others")

    hook = PausableHook(on_event)
    hook.pause()
    hook(first)
    hook(second)
    assert seen == []
    hook.resume()
    hook(fourth)
    assert seen == [first, second, third, fourth]
