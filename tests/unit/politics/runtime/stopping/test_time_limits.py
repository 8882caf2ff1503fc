"""Warnings, time limits and failover for jobs that run too long."""

import asyncio
import contextlib
import math
import queue
import sys
import threading
from collections.abc import Callable
from typing import Any

import pytest

from election import BadPolicy, Candidate, Event, LeadershipLost
from election.events import EventKind
from election.stores.memory import MemoryRegister
from politics import Scheduler, ShardWorker, StaticQueueWorker, Term, TokenWorker, lead
from politics.leading import leader_loop
from politics.leading.while_leading import WhileLeading
from politics.runtime.life_cycle import LifeCycle
from politics.runtime.run.outcome import TIME_LIMIT_EXCEEDED
from politics.runtime.run.stack import awaited_coroutines, describe_stack
from politics.runtime.stopping.time_limits import Limits
from politics.runtime.stopping.watched_call import WatchedCall
from politics.sharding.shard_worker import ShardOptions
from politics.testing import TwoWorkers, WorkerClock
from politics.worker.token_worker import WorkerOptions
from tests.support.awkward_errors import ApiError, with_unreadable_source
from tests.support.waiting import DEADLINE, until

Told = list[tuple[EventKind, int | None]]


def steps_at(times: list[float] | None, **limits: float) -> list[tuple[float, str]]:
    """Attend a call that never returns at these times, or six times when it asks for it. Return the steps."""
    steps, term, now = list[tuple[float, str]](), Candidate(MemoryRegister(), "slow").campaign(), 0.0
    term.lost.subscribe(lambda: steps.append((now, term.reason)))
    warning = Limits(**limits, warn=lambda seconds, _where: steps.append((seconds, "warn")))
    call = WatchedCall(term, warning, 10, now, abandon=lambda _call, _reason: steps.append((now, "abandon")))
    for index in range(len(times) if times else 6):
        now = times[index] if times else call.next_at
        call.attend(now)
    return steps


def test_warning_intervals_double_and_the_limit_has_two_steps() -> None:
    warnings = [(10, "warn"), (20, "warn"), (40, "warn"), (80, "warn")]
    assert steps_at(None, due=10, time_limit=45) == sorted([*warnings, (45, TIME_LIMIT_EXCEEDED), (55, "abandon")])


def test_suspended_host_warns_once_and_keeps_the_grace_period() -> None:
    steps = steps_at([900, 5000, 5009, 5010], due=10, time_limit=1000)
    assert steps == [(900, "warn"), (5000, "warn"), (5000, TIME_LIMIT_EXCEEDED), (5010, "abandon")]


def test_time_limit_applies_again_after_a_failed_thread_start(
    fake_clock: WorkerClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    add_thread, errors, events = LifeCycle._add_thread, [RuntimeError("can't start new thread")], list[Event]()

    def fail_once(*args: Any) -> threading.Thread:
        if errors:
            raise errors.pop()
        return add_thread(*args)

    monkeypatch.setattr(LifeCycle, "_add_thread", fail_once)
    TokenWorker(group="job", time_limit=5, on_event=events.append).start(lambda term: (term.lost.wait(), term.check()))
    fake_clock.advance(100)
    assert not errors
    assert any(TIME_LIMIT_EXCEEDED in (event.reason or "") for event in events if event.kind is EventKind.SLOT_FAILED)


class Fetch(TokenWorker):
    """Its first iteration blocks for a long time."""

    group, iteration_length, sticky = "fetch", 60, True
    clock: WorkerClock
    hangs = True

    def __init__(self, **options: Any) -> None:
        super().__init__(**options)
        self.runs: list[tuple[int, bool]] = []
        self.events: list[Event] = []

    def perform(self, term: Term) -> None:
        self.runs.append((term.iteration, term.takeover))
        hangs, Fetch.hangs = Fetch.hangs, False
        if hangs:
            self.clock.advance(1000)

    def on_event(self, event: Event) -> None:
        self.events.append(event)

    def told(self) -> Told:
        return [(event.kind, event.slot) for event in self.events if event.kind.startswith("slot_")]


@pytest.fixture
def fetch(fake_clock: WorkerClock, monkeypatch: pytest.MonkeyPatch) -> type[Fetch]:
    monkeypatch.setattr(Fetch, "clock", fake_clock, raising=False)
    monkeypatch.setattr(Fetch, "hangs", True)
    return Fetch


def test_overdue_job_is_logged_with_its_current_line(
    fetch: type[Fetch], fake_clock: WorkerClock, caplog: pytest.LogCaptureFixture
) -> None:
    worker = fetch()
    worker.start()
    fake_clock.advance(990)
    late = [event.seconds for event in worker.events if event.kind is EventKind.SLOT_OVERDUE]
    assert [round(seconds or 0) for seconds in late] == [60, 120, 240, 480, 960]
    output = [record.getMessage() for record in caplog.records if "has been running" in record.getMessage()]
    assert len(output) == 5
    assert output[0].startswith("fetch: iteration 1 has been running for 60 s, and the next one is due. It is at ")
    assert output[0].endswith("in perform: self.clock.advance(1000)")


def test_run_that_has_only_just_begun_is_not_a_warning(
    fetch: type[Fetch], fake_clock: WorkerClock, caplog: pytest.LogCaptureFixture
) -> None:
    worker = fetch(iteration_length=0.5)
    worker.start()
    fake_clock.advance(0.9)
    assert EventKind.SLOT_OVERDUE in [event.kind for event in worker.events]
    assert "next one is due" not in caplog.text
    fake_clock.advance(100)
    assert "next one is due" in caplog.text


@pytest.mark.parametrize(("on_error", "then"), [("done", (2, False)), ("retry", (1, True))])
def test_hung_worker_is_replaced_after_its_time_limit(
    fetch: type[Fetch], two_workers: TwoWorkers, fake_clock: WorkerClock, on_error: str, then: tuple[int, bool]
) -> None:
    first, second = two_workers(fetch, time_limit=30, grace=5, on_error=on_error)
    fake_clock.advance(34)
    assert second.runs == []
    fake_clock.advance(40)
    assert (first.runs, second.runs[0]) == ([(1, False)], then)
    assert first.told() == [(EventKind.SLOT_STARTED, 1), (EventKind.SLOT_FAILED, 1), (EventKind.SLOT_OVERDUE, 1)]
    assert first.events[-2].reason == "its time limit is over"
    fake_clock.advance(1000)
    assert first.running
    assert len(first.runs) == 1
    second.stop()
    fake_clock.advance(120)
    assert len(first.runs) > 1


def test_hung_hook_is_logged(fake_clock: WorkerClock, caplog: pytest.LogCaptureFixture) -> None:

    class Slow(TokenWorker):
        group, perform = "slow", lambda self, term: None

        def on_elected(self, term: Term) -> None:
            fake_clock.advance(100)

    Slow().start()
    fake_clock.advance(70)
    assert "slow: on_elected has been running for 60 s. It is at test_time_limits.py:" in caplog.text


def test_tracing_library_is_not_mistaken_for_the_job(monkeypatch: pytest.MonkeyPatch) -> None:
    """Sentry and OpenTelemetry wrap every thread's `run`."""
    library, places = {"__name__": "tracing", "run": threading.Thread.run}, queue.Queue[str]()
    exec(compile("def traced(thread): run(thread)", "/lib/tracing.py", "exec"), library)
    monkeypatch.setattr(threading.Thread, "run", library["traced"])
    worker = TokenWorker(group="traced", store="memory://traced", announce=False)
    worker.start(lambda _term: places.put(describe_stack(threading.get_ident())))
    try:
        assert "It is at test_time_limits.py:" in places.get(timeout=DEADLINE)
    finally:
        worker.stop()


async def paused() -> None:
    await asyncio.sleep(0)


def place_of(coroutine: Any, monkeypatch: pytest.MonkeyPatch) -> str:
    """Run a coroutine up to its first pause, and describe where it is."""
    monkeypatch.setitem(awaited_coroutines, 0, coroutine)
    with contextlib.closing(coroutine):
        coroutine.send(None)
        return describe_stack(0)


def test_stack_is_described_although_tracebacks_are_hidden(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sys, "tracebacklimit", 0, raising=False)
    assert place_of(paused(), monkeypatch).endswith("in paused: await asyncio.sleep(0)")


def test_stack_is_described_without_a_line_that_cannot_be_read(monkeypatch: pytest.MonkeyPatch) -> None:
    assert place_of(with_unreadable_source(paused)(), monkeypatch).endswith("in paused")


def test_stack_that_cannot_be_followed_is_left_out(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(awaited_coroutines, 0, ApiError())
    assert describe_stack(0) == ""


def test_async_job_is_logged_with_its_own_line(fake_clock: WorkerClock, caplog: pytest.LogCaptureFixture) -> None:

    async def fetch() -> None:
        await asyncio.Event().wait()

    async def work(_term: Term) -> None:
        await fetch()

    TokenWorker(group="async", iteration_length=60).start(work)
    fake_clock.advance(70)
    assert "It is at test_time_limits.py:" in caplog.text
    assert " in fetch: await asyncio.Event().wait()" in caplog.text


def test_cooperative_job_fails_at_its_limit_and_the_next_slot_runs(fake_clock: WorkerClock) -> None:
    told: Told = []

    class Slow(TokenWorker):
        group, iteration_length, time_limit = "slow", 60, 20

        async def perform(self, term: Term) -> None:
            try:
                await asyncio.sleep(1000)
            except asyncio.CancelledError:
                if term.iteration == 2:
                    asyncio.current_task().uncancel()  # its work is complete

    Slow(on_event=lambda event: told.append((event.kind, event.slot))).start()
    fake_clock.advance(170)
    ends = [each for each in told if each[0] in (EventKind.SLOT_FAILED, EventKind.SLOT_DONE)]
    assert ends == [(EventKind.SLOT_FAILED, 1), (EventKind.SLOT_DONE, 2), (EventKind.SLOT_FAILED, 3)]


def test_hung_scheduled_job_moves_without_blocking_others(fake_clock: WorkerClock, two_workers: TwoWorkers) -> None:
    jobs, hung = Scheduler("shop", grace=5), list[Term]()
    runs: dict[str, list[tuple[str, bool]]] = {"bill": [], "drain": []}

    def who() -> str:
        return str(id(getattr(threading.current_thread(), "owner", None)))

    @jobs.every(60, time_limit=20)
    def bill(term: Term) -> None:
        runs["bill"].append((who(), term.takeover))
        if not hung:
            hung.append(term)
            fake_clock.advance(600)

    @jobs.every(60)
    def drain(term: Term) -> None:
        runs["drain"].append((who(), term.takeover))

    pair = two_workers(jobs)
    fake_clock.advance(630)
    assert hung
    assert not hung[0].valid
    assert len(runs["bill"]) == 10
    victim = runs["bill"][0][0]
    assert victim not in {each for each, _ in runs["bill"][1:]}
    assert len(runs["drain"]) == 10
    assert not any(takeover for _, takeover in runs["bill"])
    next(each for each in pair if str(id(each)) != victim).stop()
    fake_clock.advance(180)  # the hung call returns
    assert runs["bill"][-1][0] == victim


def test_hung_shard_is_reassigned(fake_clock: WorkerClock, two_workers: TwoWorkers) -> None:
    hung: list[int] = []

    class Index(ShardWorker):
        group, shards, time_limit, grace = "index", 4, 30, 5

        def perform(self, shard: int, term: Term) -> None:
            if shard == 0 and not hung:
                hung.append(shard)
                fake_clock.advance(10_000)

    first, second = two_workers(Index)
    fake_clock.advance(120)
    assert sorted(first.owned + second.owned) == [0, 1, 2, 3]
    assert hung
    assert len(first.owned) == len(second.owned) == 2


def test_hung_bucket_fails(fake_clock: WorkerClock, two_workers: TwoWorkers) -> None:
    told: Told = []

    class Share(StaticQueueWorker):
        group, buckets, iteration_length, time_limit, grace = "share", 6, 3600, 30, 5

        def perform(self, bucket: int, term: Term) -> None:
            fake_clock.advance(10_000 if bucket == 2 else 1)

    first, second = two_workers(Share, on_event=lambda event: told.append((event.kind, event.bucket)))
    fake_clock.advance(300)
    assert sorted(bucket for kind, bucket in told if kind is EventKind.BUCKET_DONE) == [0, 1, 3, 4, 5]
    assert [bucket for kind, bucket in told if kind is EventKind.BUCKET_FAILED] == [2]
    assert [kind for kind, _ in told].count(EventKind.SLOT_FAILED) == 1  # the round ends, and fails with its bucket
    assert {first.running, second.running} == {True, False}


def test_lead_block_is_cancelled_at_its_limit() -> None:

    async def work() -> None:
        async with lead("block", store="memory://overtime", time_limit=0.1):
            await asyncio.sleep(3600)

    with pytest.raises(LeadershipLost, match="its time limit is over"):
        asyncio.run(work())


def test_lead_block_that_blocks_the_loop_loses_the_lease(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(leader_loop, "DEFAULT_GRACE_SECONDS", 0.1)
    elected = threading.Event()

    async def work() -> None:
        async with lead("loop", store="memory://overtime", time_limit=0.1) as term:
            with WhileLeading("loop", elected.set, lambda: None, announce=False, store="memory://overtime"):
                assert elected.wait(60)
                assert not term.valid
            await asyncio.sleep(3600)

    with pytest.raises(LeadershipLost, match="its time limit is over"):
        asyncio.run(work())


def test_stop_does_not_wait_for_an_abandoned_job() -> None:
    over, options = threading.Event(), {"store": "memory://overtime", "announce": False}
    worker = TokenWorker(group="given up", time_limit=0.1, grace=0.1, **options)
    worker.start(lambda _term: over.wait(60))
    until(lambda: worker._politics.life_cycle and worker._politics.life_cycle.hangs)
    worker.stop(grace=600)
    assert worker.running
    over.set()
    until(lambda: not worker.running)


def test_while_leading_stops_at_its_limit(caplog: pytest.LogCaptureFixture) -> None:
    over, calls = threading.Event(), list[str]()
    options: dict[str, Any] = {"store": "memory://overtime", "time_limit": 0.1, "grace": 0.1}
    with WhileLeading("server", lambda: over.wait(60), lambda: calls.append("stop"), announce=False, **options):
        until(lambda: "still running" in caplog.text)
        with WhileLeading("server", lambda: calls.append("start"), lambda: None, announce=False, **options):
            until(lambda: "start" in calls)
        over.set()
    until(lambda: "stop" in calls)


def make_class(base: type, **attributes: object) -> Callable[..., Any]:
    needed: dict[str, Any] = {"group": "own", "announce": False, "perform": lambda *_: None}
    return type("Own", (base,), needed | ({"shards": 1} if base is ShardWorker else {}) | attributes)


@pytest.mark.parametrize("value", [0, -1, True, "5 minutes", math.nan])
def test_invalid_time_limit_is_rejected(value: Any) -> None:
    with pytest.raises(BadPolicy, match="time_limit must be"):
        make_class(TokenWorker)(store="memory://own", time_limit=value)
    with pytest.raises(BadPolicy, match="time_limit must be"):
        Scheduler("own").every(60, time_limit=value)
    with pytest.raises(BadPolicy, match="time_limit must be"):
        lead("own", time_limit=value)
    assert "time_limit" in WorkerOptions.__annotations__.keys() & ShardOptions.__annotations__.keys()
