"""Backoff, jitter, log throttling and outage tracking."""

import contextlib
import logging
import random
import threading
from collections import Counter
from collections.abc import Callable

import pytest
from hypothesis import given
from hypothesis import strategies as st
from tenacity import retry_if_exception_type, stop_after_attempt

from election import Candidate, Event, LeasePolicy, NotElected, StoreUnavailable
from election.errors import BadRecord, StoreUnusable
from election.retries import LogThrottle, OutageTracker, backoff, retrying
from election.testing import FakeClock, FaultyRegister, FaultyStore
from tests.support.fakes import NAME

FLEET = 100


@pytest.mark.parametrize(
    ("failures", "least", "most"), [(1, 0.1, 0.2), (2, 0.2, 0.4), (3, 0.4, 0.8), (4, 0.5, 1.0), (10_000_000, 0.5, 1.0)]
)
def test_backoff_doubles_up_to_the_limit(failures: int, least: float, most: float) -> None:
    assert backoff(failures, 0.0, first=0.2, longest=1.0) == pytest.approx(least)
    assert backoff(failures, 0.999999, first=0.2, longest=1.0) == pytest.approx(most, rel=1e-5)


@given(st.integers(1, 10**9), st.floats(0, 1, exclude_max=True), st.floats(0.1, 3600))
def test_backoff_never_exceeds_half_a_second(failures: int, jitter: float, ttl: float) -> None:
    """The documented recovery time after an outage depends on this bound."""
    policy = LeasePolicy(ttl)
    pause = backoff(failures, jitter, first=policy.poll, longest=policy.longest_pause)
    assert 0 < pause <= policy.longest_pause <= 0.5


def test_wait_is_cut_short_by_the_event_or_the_deadline() -> None:
    clock, wake, tried = FakeClock(), threading.Event(), []

    def fail() -> None:
        tried.append(clock.now())
        if len(tried) == 3:
            wake.set()
        raise StoreUnavailable("silent")

    retry = retrying(
        clock,
        first=4.0,
        longest=4.0,
        retry=retry_if_exception_type(StoreUnavailable),
        wake=wake,
        stop=stop_after_attempt(4),
        remaining=lambda: 1003.0 - clock.now(),
        rng=lambda: 0.0,
    )
    with pytest.raises(StoreUnavailable, match="silent"):
        retry(fail)
    assert tried == [1000.0, 1002.0, 1003.0, 1003.0]


def reconnect_delays(seconds: float, make_rng: Callable[[int], Callable[[], float]]) -> list[float]:
    """Return how long after an outage each candidate of a fleet first reaches the store."""
    delays: list[float] = []
    for number in range(FLEET):
        clock, stop = FakeClock(), threading.Event()
        link, back = FaultyStore(clock).link(), clock.now() + seconds

        def before(
            _method: str, clock: FakeClock = clock, link: FaultyRegister = link, stop: threading.Event = stop
        ) -> None:
            link.cut = clock.now() < back  # noqa: B023
            if not link.cut:
                delays.append(clock.now() - back)  # noqa: B023
                stop.set()

        link.before = before
        candidate = Candidate(link, NAME, clock=clock, rng=make_rng(number), renew_with=lambda _r, _t: None)
        with pytest.raises(NotElected):
            candidate.campaign(stop=stop, plan=lambda _view: None)
    assert len(delays) == FLEET
    return delays


def peak_concurrency(delays: list[float]) -> int:
    """Return the most requests that fall into one twentieth of the longest backoff."""
    longest = LeasePolicy().longest_pause
    return max(Counter(int(20 * moment / longest) for moment in delays).values())


@pytest.mark.parametrize("seconds", [3.0, 20.0])
def test_jitter_spreads_out_a_fleet_after_an_outage(seconds: float) -> None:
    delays = reconnect_delays(seconds, lambda number: random.Random(f"{seconds} {number}").random)
    assert max(delays) <= LeasePolicy().longest_pause
    assert peak_concurrency(delays) <= 0.15 * FLEET


def test_fleet_without_jitter_retries_in_lockstep() -> None:
    assert peak_concurrency(reconnect_delays(3.0, lambda _number: lambda: 0.5)) == FLEET


def test_retries_are_reproducible_from_a_seed() -> None:
    first, second = (reconnect_delays(3.0, lambda number: random.Random(number).random) for _ in range(2))
    assert first == second


def test_backoff_grows_and_resets_after_recovery(own_log: pytest.LogCaptureFixture) -> None:
    own_log.set_level(logging.INFO, "election")
    clock = FakeClock()
    link = FaultyStore(clock).link()
    candidate = Candidate(link, NAME, clock=clock, rng=lambda: 0.999999, renew_with=lambda _r, _t: None)
    tried: list[float] = []
    link.before = lambda _method: tried.append(clock.now())
    for _ in range(2):
        tried.clear()
        link.cut = True
        with pytest.raises(NotElected):
            candidate.campaign(timeout=2.0, plan=lambda _view: None)
        assert [round(moment - tried[0], 3) for moment in tried] == [0.0, 0.25, 0.75, 1.25, 1.75, 2.0]
        link.cut = False
        candidate.attempt(plan=lambda _view: None)
        with pytest.raises(NotElected):
            candidate.campaign(timeout=0, plan=lambda _view: None)
    messages = [record.getMessage() for record in own_log.records]
    assert (
        messages
        == [f"{NAME}: waiting for the store: the link to the store is cut", f"{NAME}: the store is reachable again"] * 2
    )


def test_long_outage_is_logged_once_a_minute(own_log: pytest.LogCaptureFixture) -> None:
    own_log.set_level(logging.INFO, "election")
    clock, events = FakeClock(), list[str]()
    link = FaultyStore(clock).link()
    candidate = Candidate(link, NAME, clock=clock, on_event=lambda event: events.append(str(event.kind)))
    link.cut = True
    with pytest.raises(NotElected):
        candidate.campaign(timeout=150.0, plan=lambda _view: None)
    link.cut = False
    with pytest.raises(NotElected):
        candidate.campaign(timeout=0, plan=lambda _view: None)
    first, second, third, end = [record.getMessage() for record in own_log.records]
    assert first == f"{NAME}: waiting for the store: the link to the store is cut"
    assert second.startswith(f"{NAME}: waiting for the store for 60 s: ")
    assert third.startswith(f"{NAME}: waiting for the store for 120 s: ") or "for 121 s: " in third
    assert end == f"{NAME}: the store is reachable again"
    assert [event for event in events if event.startswith("store")] == ["store_silent", "store_answers"]


def test_throttle_logs_new_problems_and_then_once_a_minute() -> None:
    clock = FakeClock()
    throttle, started, lasted = LogThrottle(logging.getLogger("election"), clock), clock.now(), []

    def due(problem: str, after: float) -> bool:
        clock.advance(started + after - clock.now())
        return throttle.due(problem)

    assert not throttle.clear()
    for problem, after in (
        ("cut", 0.0),
        ("cut", 59),
        ("cut", 61),
        ("cut", 119),
        ("full", 120),
        ("full", 121),
        ("full", 181),
    ):
        lasted.append(throttle.lasted if due(problem, after) else None)
    assert lasted == [0.0, None, 61.0, None, 0.0, None, 61.0]
    assert throttle.clear()
    assert due("full", 182)


def test_alternating_problems_are_throttled_separately_and_counted(caplog):
    clock = FakeClock()
    throttle = LogThrottle(logging.getLogger("throttled"), clock, every=10)
    for _ in range(3):
        throttle.warn("refused", "refused %s", "web1")
        throttle.warn("garbled", "garbled")
    clock.advance(10)
    throttle.warn("refused", "refused %s", "web2")
    messages = [record.getMessage() for record in caplog.records if record.name == "throttled"]
    assert messages == ["refused web1", "garbled", "refused web2 (2 similar messages suppressed)"]


def test_outage_tracker_logs_and_emits_events_per_lease(own_log: pytest.LogCaptureFixture) -> None:
    clock, events, problem = FakeClock(), list[Event](), StoreUnavailable("it is cut")
    outage = OutageTracker(
        logging.getLogger("election"), "shop", clock, first=1.0, longest=4.0, rng=lambda: 0.0,
        on_event=events.append, leases=["shop/a", "shop/b"],
    )  # fmt: skip
    own_log.set_level(logging.INFO, "election")
    outage.record_success()
    pauses = []
    for seconds in (0, 59, 2, 1):
        clock.advance(seconds)
        pauses.append(outage.record_failure(problem))
    assert pauses == [0.5, 1.0, 2.0, 2.0]
    outage.record_success()
    outage.record_success()
    assert own_log.messages == [
        "shop: waiting for the store: it is cut",
        "shop: waiting for the store for 61 s: it is cut",
        "shop: the store is reachable again",
    ]
    both = [("store_silent", "it is cut"), ("store_answers", None)]
    assert [(event.kind, event.group, event.reason) for event in events] == [
        (kind, lease, reason) for kind, reason in both for lease in ("shop/a", "shop/b")
    ]
    assert outage.record_failure(problem) == 0.5


def test_permanent_error_is_fatal_only_before_the_first_response() -> None:
    outage = OutageTracker(logging.getLogger("election"), "shop", FakeClock(), first=1.0, longest=4.0)
    problem = StoreUnavailable("no such directory", permanent=True)
    with pytest.raises(StoreUnusable, match="shop: no such directory"):
        outage.record_failure(problem)
    outage.record_success()
    assert outage.record_failure(problem) > 0


@pytest.mark.parametrize("seen", ["nothing", "a lease", "something else"])
def test_candidate_that_has_reached_the_store_retries_permanent_errors(seen: str) -> None:
    clock = FakeClock()
    link = FaultyStore(clock).link()
    candidate = Candidate(link, NAME, clock=clock, renew_with=lambda _r, _t: None)
    if seen == "something else":
        link.swap(NAME, b"no lease", None)
    if seen != "nothing":
        with contextlib.suppress(BadRecord):
            candidate.attempt(plan=lambda _view: None)

    def refuse(_method: str) -> None:
        raise StoreUnavailable("no such directory", permanent=True)

    link.before = refuse
    with pytest.raises(StoreUnusable if seen == "nothing" else NotElected):
        candidate.campaign(timeout=1.0)


def test_stopped_candidate_does_not_log_an_outage(own_log: pytest.LogCaptureFixture) -> None:
    clock, stop = FakeClock(), threading.Event()
    link = FaultyStore(clock).link()
    link.cut, link.before = True, lambda _method: stop.set()
    started = clock.now()
    with pytest.raises(NotElected, match="stopped"):
        Candidate(link, NAME, clock=clock).campaign(stop=stop)
    assert (clock.now(), own_log.messages) == (started, [])
