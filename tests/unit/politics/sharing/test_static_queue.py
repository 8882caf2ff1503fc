"""`StaticQueueWorker` validation, and how a new leader resumes a round."""

from dataclasses import replace
from typing import Any

import pytest

from election import BadPolicy, LeasePolicy
from election.record import Record, State
from election.rules import View
from election.testing import FakeClock
from politics import StaticQueueWorker, Term
from politics.sharing.agenda import COORDINATOR_KEY, ITEM_COUNT_KEY, PROGRESS_KEY, ItemAgenda, ItemMetadata
from politics.sharing.consumer import CoordinatorInfo
from politics.sharing.progress import Progress
from politics.testing import TwoWorkers, WorkerClock
from politics.worker.agenda import SlotAgenda
from politics.worker.record.slots import Slot

pytestmark = pytest.mark.slow

SIZE = 8
ADDRESS = "remote://192.0.2.5:4711/endpoint"


class Analyzer(StaticQueueWorker):
    """A valid worker."""

    group, buckets, store, announce = "analyzer", SIZE, "memory://", False

    def perform(self, bucket: int, term: Term) -> None:
        pass


@pytest.mark.parametrize(
    ("options", "pattern"),
    [
        ({"buckets": 0}, "buckets.* 2048, not 0"),
        ({"buckets": 2049}, "not 2049"),
        ({"buckets": "16"}, "not '16'"),
        ({"buckets": True}, "not True"),
        ({"leader_works": "no"}, "leader_works.* not 'no'"),
        ({"on_error": "retry", "on_failover": "skip"}, "on_failover"),
    ],
)
def test_invalid_setting_is_rejected(options: dict[str, Any], pattern: str) -> None:
    with pytest.raises(BadPolicy, match=pattern):
        Analyzer(**options)


def test_unknown_option_is_rejected() -> None:
    with pytest.raises(TypeError, match=r"stor\b.* group"):
        Analyzer(stor="memory://")  # type: ignore[call-arg]


@pytest.mark.parametrize(
    ("change", "pattern"),
    [
        ({"bucket": 16}, r"bucket .*buckets"),
        ({"perform": lambda self, term: None}, r"perform\(bucket, term\).*too many"),
        ({"perform": StaticQueueWorker.perform}, r"verride perform\(bucket, term\)"),
        ({"perform": lambda self, bucket, term: (yield)}, "generator"),
        ({"__init__": lambda self: None}, r"super\(\)\.__init__"),
    ],
)
def test_invalid_subclass_is_rejected_before_any_bucket_runs(change: dict[str, Any], pattern: str) -> None:
    with pytest.raises(BadPolicy, match=pattern):
        type("Mistaken", (Analyzer,), change)().start()


class Scene:
    """An agenda with eight items per round, and the coordinators it has seen."""

    def __init__(self, remembers: bool = True) -> None:
        self.clock, policy = FakeClock(), LeasePolicy(1.0)
        self.notices: list[CoordinatorInfo] = []
        slots = SlotAgenda(60.0, policy, self.clock, rerun=True, sticky=True)
        self.agenda = ItemAgenda(
            slots,
            SIZE,
            lambda: ADDRESS,
            clock=self.clock,
            session_timeout=2.0,
            remembers=lambda: remembers,
            on_leader=self.notices.append,
        )

    def start(self, record: Record | None) -> Progress | None:
        """Return the progress that a leader resumes from after this record, or None if the round is done."""
        view = View(record, 1, since=self.clock.now())
        self.agenda.learn(view, "me")
        note = self.agenda.take(view).note
        return note.start if isinstance(note, ItemMetadata) else None


HALF = Progress(mark=2, assigned=6, done=0b10, free=(4,))
LEFT = Record(
    fence=7, holder="other", seq=1, ttl_ms=1000, state=State.HELD,
    note={**Slot(3, 50.0).note(0.0), COORDINATOR_KEY: "remote://192.0.2.6:1/x", PROGRESS_KEY: HALF.encode()},
)  # fmt: skip


def test_successor_resumes_from_the_record() -> None:
    assert Scene().start(LEFT) == HALF
    assert Scene().start(replace(LEFT, state=State.OPEN)) == HALF


def test_unfinished_items_are_in_doubt_if_writes_may_be_lost() -> None:
    in_doubt = replace(HALF, assigned=SIZE, free=())
    assert Scene().start(replace(LEFT, state=State.VACANT)) == in_doubt
    assert Scene().start(replace(LEFT, store="one generation").found_in("another")) == in_doubt
    scene = Scene()
    assert (scene.start(LEFT), scene.start(None)) == (HALF, in_doubt)
    assert Scene().start(replace(LEFT, note=Slot(3, 50.0).note(0.0))) == Progress(assigned=SIZE)


def test_different_bucket_count_puts_all_buckets_in_doubt() -> None:
    assert Scene().start(replace(LEFT, note={**LEFT.note, ITEM_COUNT_KEY: SIZE})) == HALF
    assert Scene().start(replace(LEFT, note={**LEFT.note, ITEM_COUNT_KEY: SIZE + 1})) == Progress(assigned=SIZE)


@pytest.mark.parametrize(("remembers", "start"), [(True, Progress()), (False, Progress(assigned=SIZE))])
def test_missing_record_puts_buckets_in_doubt_unless_the_store_is_old_enough(remembers: bool, start: Progress) -> None:
    assert Scene(remembers).start(None) == start


def test_new_iteration_starts_with_nothing_in_doubt() -> None:
    done = replace(LEFT, note=Slot(3, 50.0, done=True).note(0.0))
    assert Scene().start(done) is None
    assert Scene().start(replace(LEFT, note=Slot(3, -1.0, done=True).note(0.0))) == Progress()


def test_coordinator_is_discovered_only_from_held_records() -> None:
    scene = Scene()
    for record in (None, replace(LEFT, state=State.VACANT), LEFT, replace(LEFT, note=Slot(3, 5.0, True).note(0.0))):
        scene.start(record)
    assert scene.notices == [CoordinatorInfo("remote://192.0.2.6:1/x", 7, 3), CoordinatorInfo("", 7, 3)]


def test_overrun_warning_names_the_bucket_holders(
    two_workers: TwoWorkers, fake_clock: WorkerClock, caplog: pytest.LogCaptureFixture
) -> None:

    class Slow(StaticQueueWorker):
        group, buckets, iteration_length = "slow", 3, 60

        def perform(self, bucket: int, term: Term) -> None:
            fake_clock.advance(100 if bucket == 2 else 1)

    two_workers(Slow)
    fake_clock.advance(150)
    assert " due" in caplog.text
    assert " has bucket 2" in caplog.text


def test_each_bucket_of_each_group_has_its_own_term_name(two_workers: TwoWorkers, fake_clock: WorkerClock) -> None:
    names = []

    class Bills(StaticQueueWorker):
        group, buckets, iteration_length = "shop/bills", 2, 60

        def perform(self, bucket: int, term: Term) -> None:
            names.append(term.name)

    two_workers(Bills)
    fake_clock.advance(50)
    assert sorted(names) == ["shop/bills/0", "shop/bills/1"]


@pytest.mark.parametrize("timing", [{"iteration_length": 3600}, {"schedule": "@hourly"}], ids=["interval", "cron"])
def test_leader_that_outlives_the_stores_data_repeats_no_finished_bucket(
    timing: dict[str, Any], fake_store: Any, fake_clock: WorkerClock
) -> None:
    done = []

    class Bills(StaticQueueWorker):
        group, buckets, announce = "bills", 8, False

        def perform(self, bucket: int, term: Term) -> None:
            term.lost.wait(20)
            term.check()
            done.append(bucket)

    with Bills(**timing):
        while len(done) < 4:
            fake_clock.advance(1)
        fake_clock.advance(1)
        fake_store.cut()
        fake_clock.advance(30)
        fake_store.restart()
        fake_store.heal()
        fake_clock.advance(300)
        assert sorted(done) == [*range(8)]
        fake_clock.advance(3600)
        assert sorted(done[8:]) == [*range(8)]
