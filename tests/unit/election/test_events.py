"""Lease and iteration events, as seen by hooks and by the log."""

import dataclasses
import logging
import subprocess
import sys
import threading
import uuid
from collections.abc import Callable
from typing import Any

import pytest

from election import Candidate, Event, LeaseTerm
from election.events import EventKind
from politics import TokenWorker
from tests.support.fakes import NAME, World
from tests.support.waiting import DEADLINE, until


def candidate(world: World, hook: Callable[[Event], object], link: Any = None) -> Candidate:
    renew_with: Callable[[Any, LeaseTerm], None] = lambda _register, term: world.renewer.add(term)  # noqa: E731
    return Candidate(
        link or world.store.link(), NAME, world.policy, clock=world.clock, renew_with=renew_with, on_event=hook
    )


def kinds(events: list[Event]) -> list[EventKind]:
    return [event.kind for event in events]


def test_leader_gets_elected_renewed_and_ended_events() -> None:
    world, events = World(), list[Event]()
    term = candidate(world, events.append).attempt()
    assert term is not None
    assert kinds(events) == [EventKind.LEADERLESS, EventKind.ELECTED]
    assert events[1].takeover is False
    assert events[1].until == pytest.approx(world.clock.now() + 9.9)
    world.live(7)
    assert kinds(events[2:]) == [EventKind.RENEWED] * 2
    assert events[-1].until == pytest.approx(world.clock.now() + term.remaining())
    term.ask_to_stop("asked by a test")
    term.resign()
    term.resign()
    assert kinds(events[4:]) == [EventKind.ENDED]
    assert (events[-1].group, events[-1].fence, events[-1].reason) == (NAME, term.fence, "asked by a test")


def test_standby_gets_one_event_per_leader_change() -> None:
    world, events = World(), list[Event]()
    first = world.leader()
    standby = candidate(world, events.append)
    for _ in range(3):
        assert standby.attempt() is None
    assert [(event.kind, event.fence) for event in events] == [(EventKind.LED, first.fence)]
    world.clock.advance(10.2)
    assert standby.attempt()
    assert [(event.kind, event.takeover) for event in events[1:]] == [
        (EventKind.LEADERLESS, None),
        (EventKind.ELECTED, True),
    ]


def test_outage_emits_renewal_failures_and_store_events() -> None:
    world, events, waiting = World(), list[Event](), list[Event]()
    link = world.store.link()
    term = candidate(world, events.append, link).attempt()
    assert term is not None
    link.cut = True
    world.live(4)
    assert set(kinds(events[2:])) == {EventKind.RENEWAL_FAILED}
    assert "cut" in (events[-1].reason or "")
    other = candidate(world, waiting.append, link)
    with pytest.raises(Exception, match="not elected"):
        other.campaign(timeout=30)
    link.cut = False
    assert other.campaign(timeout=30)
    assert kinds(waiting) == [
        EventKind.STORE_SILENT, EventKind.LED, EventKind.STORE_ANSWERS, EventKind.LEADERLESS, EventKind.ELECTED
    ]  # fmt: skip


def test_exception_in_a_hook_is_only_logged(caplog: pytest.LogCaptureFixture) -> None:
    def hook(event: Event) -> None:
        raise ZeroDivisionError(event.kind)

    world = World()
    term = candidate(world, hook).attempt()
    assert term is not None
    world.live(30)
    assert term.valid
    term.resign()
    assert world.leader().valid
    assert "on_event failed for renewed" in caplog.text
    assert "ZeroDivisionError" in caplog.text


def test_event_is_frozen_and_omits_unset_fields() -> None:
    event = Event(EventKind.SLOT_DONE, "pork", fence=7, slot=3, seconds=0.5)
    with pytest.raises(dataclasses.FrozenInstanceError):
        event.fence = 8  # type: ignore[misc]
    assert event.fields == {"event": "slot_done", "group": "pork", "fence": 7, "slot": 3, "seconds": 0.5}


class Worker(TokenWorker):
    """Its iterations succeed, fail, overrun and are interrupted, in that order."""

    iteration_length = 0.05
    lease_ttl = 5.0
    sticky = True

    def __init__(self, **options: Any) -> None:
        super().__init__(group="events", store=f"memory://{uuid.uuid4()}", **options)
        self.events: list[Event] = []
        self.interrupted = threading.Event()

    def on_event(self, event: Event) -> None:
        self.events.append(event)
        if event.kind is EventKind.SLOT_INTERRUPTED:
            self.interrupted.set()

    def is_overdue(self, term: Any) -> bool:
        return any(event.kind is EventKind.SLOT_OVERDUE and event.slot == term.iteration for event in self.events)

    def perform(self, term: Any) -> None:
        match [event.kind for event in self.events].count(EventKind.SLOT_STARTED):
            case 1:
                return
            case 2:
                raise ValueError("bad pork")
            case 3:
                until(lambda: self.is_overdue(term), "the overdue event")
                term.lost.wait(4 * self.iteration_length)
            case _:
                threading.Timer(0.01, self.stop).start()
                term.lost.wait(10)
                term.check()


def test_iteration_events_reach_the_hook_and_the_log(own_log: pytest.LogCaptureFixture) -> None:
    own_log.set_level(logging.DEBUG, "politics")
    worker = Worker()
    worker.start()
    assert worker.interrupted.wait(DEADLINE)
    worker.stop()
    # The overseer reports an overdue run from its own thread, so that event has no fixed place in the order.
    until(lambda: any(getattr(record, "event", "") == "slot_overdue" for record in own_log.records), "its log line")
    slots = [event for event in worker.events if event.slot is not None and event.kind is not EventKind.SLOT_OVERDUE]
    ends = [EventKind.SLOT_DONE, EventKind.SLOT_FAILED, EventKind.SLOT_DONE, EventKind.SLOT_INTERRUPTED]
    assert [event.kind for event in slots if event.kind in ends] == ends
    assert max(event.count or 0 for event in slots if event.kind is EventKind.SLOTS_SKIPPED) >= 3
    interrupted = slots[-1]
    assert "asked to stop" in (interrupted.reason or "")
    logged = [vars(record) for record in own_log.records if getattr(record, "event", "").startswith("slot")]
    assert [entry["event"] for entry in logged if entry["event"] != "slot_overdue"] == kinds(slots)
    assert all((entry["group"], entry["fence"]) == ("events", slots[0].fence) for entry in logged)
    terms = [vars(record) for record in own_log.records if getattr(record, "event", "") in ("elected", "ended")]
    assert [(entry["event"], entry["slot"]) for entry in terms] == [("elected", 1), ("ended", 1)]


@pytest.mark.parametrize(
    ("end", "kind"), [(SystemExit(3), EventKind.SLOT_FAILED), (KeyboardInterrupt(), EventKind.SLOT_INTERRUPTED)]
)
def test_exit_from_the_job_is_reported_before_the_worker_ends(end: BaseException, kind: EventKind) -> None:
    events = list[Event]()
    worker = TokenWorker(group="ends", store=f"memory://{uuid.uuid4()}", announce=False, on_event=events.append)

    def work(_term: object) -> None:
        raise end

    worker.start(work)
    until(lambda: not worker.running, "the end of the worker")
    assert kinds([event for event in events if event.slot]) == [EventKind.SLOT_STARTED, kind]
    assert events[-2].reason == f"the worker ends: {end!r}"


def test_on_event_argument_overrides_the_method() -> None:
    events, elected = list[Event](), threading.Event()

    def hook(event: Event) -> None:
        events.append(event)
        elected.set()

    worker = Worker(on_event=hook)
    worker.start(lambda term: term.lost.wait())
    assert elected.wait(DEADLINE)
    assert worker.running
    worker.stop()
    assert not worker.running
    assert worker.events == []


def test_core_does_not_import_prometheus_client() -> None:
    code = "import sys, politics, politics.cli; sys.exit('prometheus_client' in sys.modules)"
    assert subprocess.run([sys.executable, "-c", code], timeout=DEADLINE).returncode == 0
