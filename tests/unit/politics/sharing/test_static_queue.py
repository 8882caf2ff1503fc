"""What a `StaticQueueWorker` must have, and where a new leader goes on with its buckets."""

from dataclasses import replace
from typing import Any

import pytest

from election import BadPolicy, LeasePolicy
from election.record import Record, State
from election.rules import View
from election.testing import FakeClock
from politics import StaticQueueWorker, Term
from politics.sharing.agenda import COORDINATOR_KEY, ITEMS, PROGRESS, ItemAgenda, ItemNote
from politics.sharing.consumer import Notice
from politics.sharing.progress import Progress
from politics.testing import TwoWorkers, WorkerClock
from politics.worker.agenda import SlotAgenda
from politics.worker.slots import Slot

SIZE = 8
ADDRESS = "remote://10.0.0.5:4711/endpoint"


class Analyzer(StaticQueueWorker):
    """As it should be."""

    group, buckets, store, announce = "analyzer", SIZE, "memory://", False

    def perform(self, bucket: int, term: Term) -> None:
        """Nothing."""


@pytest.mark.parametrize(
    ("options", "says"),
    [
        ({"buckets": 0}, "needs buckets, a number from 1 to 2048, not 0"),
        ({"buckets": 2049}, "not 2049"),
        ({"buckets": "16"}, "not '16'"),
        ({"buckets": True}, "not True"),
        ({"leader_works": "no"}, "leader_works must be True or False, not 'no'"),
        ({"on_error": "retry", "on_failover": "skip"}, "forbids that"),
    ],
)
def test_a_setting_that_cannot_work_is_named(options: dict[str, Any], says: str) -> None:
    """When the worker is made."""
    with pytest.raises(BadPolicy, match=says):
        Analyzer(**options)


def test_an_option_that_there_is_not_is_named() -> None:
    """With those that there are."""
    with pytest.raises(TypeError, match="there is no option stor: there are group"):
        Analyzer(stor="memory://")  # type: ignore[call-arg]


@pytest.mark.parametrize(
    ("change", "says"),
    [
        ({"bucket": 16}, "bucket is no setting of a StaticQueueWorker: did you mean buckets"),
        ({"perform": lambda self, term: None}, r"as perform\(bucket, term\): too many"),
        ({"perform": StaticQueueWorker.perform}, r"has no work: override perform\(bucket, term\)"),
        ({"perform": lambda self, bucket, term: (yield)}, "is a generator"),
        ({"__init__": lambda self: None}, "with the arguments of a StaticQueueWorker"),
    ],
)
def test_a_mistake_that_would_lose_the_buckets_is_refused(change: dict[str, Any], says: str) -> None:
    """When the worker is made or started, and not with an error for each bucket."""
    with pytest.raises(BadPolicy, match=says):
        type("Mistaken", (Analyzer,), change)().start()


class Scene:
    """An agenda of slots with eight items each, and what it has heard."""

    def __init__(self, remembers: bool = True) -> None:
        self.clock, policy = FakeClock(), LeasePolicy(1.0)
        self.notices: list[Notice] = []
        slots = SlotAgenda(60.0, policy, self.clock, rerun=True, sticky=True)
        self.agenda = ItemAgenda(slots, SIZE, lambda: ADDRESS, remembers=lambda: remembers, heard=self.notices.append)

    def start(self, record: Record | None) -> Progress | None:
        """Where we go on if we take the lease from this record, just received; None if nothing is to be done."""
        view = View(record, 1, since=self.clock.now())
        self.agenda.learn(view, "me")
        note = self.agenda.take(view).note
        return note.start if isinstance(note, ItemNote) else None


HALF = Progress(mark=2, assigned=6, done=0b10, free=(4,))
LEFT = Record(
    fence=7, holder="other", seq=1, ttl_ms=1000, state=State.HELD,
    note={**Slot(3, 50.0).note(0.0), COORDINATOR_KEY: "remote://10.0.0.6:1/x", PROGRESS: HALF.note()},
)  # fmt: skip


def test_a_successor_goes_on_where_the_record_says() -> None:
    """Also after a leader that has resigned."""
    assert Scene().start(LEFT) == HALF
    assert Scene().start(replace(LEFT, state=State.OPEN)) == HALF


def test_what_may_have_been_lost_is_in_doubt() -> None:
    """A vacant record, or one that was brought back, may be older than the last assignment. What was done is done."""
    in_doubt = replace(HALF, assigned=SIZE, free=())
    assert Scene().start(replace(LEFT, state=State.VACANT)) == in_doubt
    assert Scene().start(replace(LEFT, store="one generation").found_in("another")) == in_doubt
    scene = Scene()
    assert (scene.start(LEFT), scene.start(None)) == (HALF, in_doubt)
    assert Scene().start(replace(LEFT, note=Slot(3, 50.0).note(0.0))) == Progress(assigned=SIZE)


def test_buckets_of_a_leader_with_another_number_of_them_are_other_work() -> None:
    """So all of ours are to be done, when nobody can be at work on its buckets any more."""
    assert Scene().start(replace(LEFT, note={**LEFT.note, ITEMS: SIZE})) == HALF
    assert Scene().start(replace(LEFT, note={**LEFT.note, ITEMS: SIZE + 1})) == Progress(assigned=SIZE)


@pytest.mark.parametrize(("remembers", "start"), [(True, Progress()), (False, Progress(assigned=SIZE))])
def test_where_nothing_is_known_the_store_must_remember_for_longer_than_a_lease(
    remembers: bool, start: Progress
) -> None:
    """A worker may go on for two leases after its leader has died, and after the record was lost."""
    assert Scene(remembers).start(None) == start


def test_a_new_slot_begins_with_nothing_in_doubt() -> None:
    """And nothing is left to do in one that is done."""
    done = replace(LEFT, note=Slot(3, 50.0, done=True).note(0.0))
    assert Scene().start(done) is None
    assert Scene().start(replace(LEFT, note=Slot(3, -1.0, done=True).note(0.0))) == Progress()


def test_workers_learn_from_the_record_where_the_coordinator_is() -> None:
    """If the lease is held. A vacant record says nothing."""
    scene = Scene()
    for record in (None, replace(LEFT, state=State.VACANT), LEFT, replace(LEFT, note=Slot(3, 5.0, True).note(0.0))):
        scene.start(record)
    assert scene.notices == [Notice("remote://10.0.0.6:1/x", 7, 3), Notice("", 7, 3)]


def test_a_slot_that_takes_too_long_says_who_has_which_bucket(
    two_workers: TwoWorkers, fake_clock: WorkerClock, caplog: pytest.LogCaptureFixture
) -> None:
    """The leader only waits, so where its own thread stands tells nobody anything."""

    class Slow(StaticQueueWorker):
        group, buckets, iteration_length = "slow", 3, 60

        def perform(self, bucket: int, term: Term) -> None:
            fake_clock.advance(100 if bucket == 2 else 1)

    two_workers(Slow)
    fake_clock.advance(150)
    assert "the next one is due. " in caplog.text
    assert " has bucket 2" in caplog.text
