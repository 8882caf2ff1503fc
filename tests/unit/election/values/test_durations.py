"""Durations have one syntax on the command line, in the environment and in Python, which also takes a `timedelta`."""

import math
from contextlib import closing
from datetime import timedelta

import pytest

from discovery import Registry
from discovery.errors import BadTime
from election import BadPolicy, Candidate, LeasePolicy, Lock, NotElected, Semaphore, open_register
from election.testing import FakeClock
from election.values.durations import format_duration, parse_duration, to_seconds
from politics.jobs import BadJob, Jobs, JobWorker
from politics.leading import LeaderLoop


@pytest.mark.parametrize(
    ("text", "seconds"), [("90", 90), ("90s", 90), ("1.5m", 90), ("12h", 43_200), ("1d", 86_400), (".5", 0.5), ("0", 0)]
)
def test_parse(text, seconds):
    assert parse_duration(text, "--wait") == seconds


@pytest.mark.parametrize(
    ("text", "seconds"), [("1h30m", 5400), ("1h 30m", 5400), ("1d2h3m4.5s", 93_784.5), ("1h0m0s", 3600), ("2m90s", 210)]
)
def test_compound_duration_is_the_sum_of_its_parts(text: str, seconds: float) -> None:
    assert to_seconds(text, "time_limit") == seconds


@pytest.mark.parametrize(
    "text", ["", "s", "5ms", "5M", "5 m", "1h30", "30m1h", "1h1h", "1h-30m", "-1h30m", "1h.m", "nan", "soon"]
)
def test_parse_error_names_the_setting(text):
    with pytest.raises(BadPolicy, match="--wait"):
        parse_duration(text, "--wait")


def test_to_seconds():
    assert [to_seconds(value, "ttl") for value in (0, 2.5, timedelta(days=1), None)] == [0, 2.5, 86_400, None]
    assert to_seconds(math.inf, "ttl", infinite=True) == math.inf


@pytest.mark.parametrize("value", [True, "soon", "-5m", "inf", (5,), math.nan, math.inf, -1, 0, timedelta(seconds=-1)])
def test_conversion_error_names_the_setting(value):
    with pytest.raises(LookupError, match="ttl"):
        to_seconds(value, "ttl", positive=True, error=LookupError)


SECOND, NO_WAIT = timedelta(seconds=1), timedelta(0)


def test_leases_and_locks_accept_a_timedelta():
    assert LeasePolicy(5 * SECOND, poll_every=SECOND) == LeasePolicy(5, poll_every=1)
    store = open_register("memory://durations")
    with Lock("held", store=store, ttl=5 * SECOND, timeout=60 * SECOND) as term:
        assert term.ttl == 5
        assert not term.lost.wait(NO_WAIT)
        with pytest.raises(NotElected):
            Candidate(store, "held", LeasePolicy(5)).campaign(NO_WAIT)
    with Semaphore("permits", 2, store=store, ttl=5 * SECOND).acquire(60 * SECOND) as term:
        assert term.ttl == 5


def test_leading_accepts_a_timedelta():
    standing = LeaderLoop("x", print, grace=2 * SECOND, time_limit=SECOND, lease_ttl=5 * SECOND)
    assert (standing.grace, standing.policy.ttl) == (2, 5)


def test_jobs_accept_a_timedelta(tmp_path):
    with closing(Jobs(f"sqlite:///{tmp_path}/jobs.db", lease=60 * SECOND)) as jobs:
        task = jobs.task(len, backoff=2 * SECOND, timeout=3 * SECOND, keep=timedelta(days=1))
        options = jobs.tasks["len"].options
        assert (jobs.lease, options.backoff, options.timeout, options.keep) == (60, 2, 3, 86_400)
        assert JobWorker(jobs, grace=4 * SECOND, alone=True).grace == 4
        assert jobs.queue("default").claim(NO_WAIT) is None
        with pytest.raises(TimeoutError):
            jobs.later(task, "abc").result(NO_WAIT)


def test_locks_and_leading_accept_text():
    with Lock("text", store="memory://durations", ttl="1m", timeout="5s") as term:
        assert term.ttl == 60
        assert not term.lost.wait("0")
        with pytest.raises(NotElected):
            Candidate(open_register("memory://durations"), "text", LeasePolicy("60")).campaign("0s")
    standing = LeaderLoop("x", print, grace="2s", time_limit="1h", lease_ttl="5")
    assert (standing.grace, standing.policy.ttl) == (2, 5)


def test_jobs_accept_text(tmp_path):
    with closing(Jobs(f"sqlite:///{tmp_path}/jobs.db", lease="1m")) as jobs:
        jobs.task(len, backoff="2", timeout="3s", keep="1d")
        options = jobs.tasks["len"].options
        assert (jobs.lease, options.backoff, options.timeout, options.keep) == (60, 2, 3, 86_400)
        assert jobs.queue("default").claim("0") is None
        with pytest.raises(BadJob, match="backoff"):
            jobs.task(abs, backoff="soon")


def test_registry_accepts_text():
    with Registry(store="memory://durations", keep="1m", timeout="30s", heartbeat="1") as registry:
        url = registry.register("Names", ["a"], expires="1h", check=lambda: True, check_interval="1m")
        assert registry.lookup(url, timeout="30s").count("a") == 1
        with registry.borrow(url, ttl="1m", timeout="30s") as names:
            assert names.count("a") == 1
        with pytest.raises(BadTime):
            registry.find("Missing", timeout="soon")


def test_fake_clock_accepts_a_timedelta():
    clock = FakeClock(0.0)
    clock.advance(timedelta(minutes=5))
    assert (clock.now(), clock.skewed(offset=SECOND).now()) == (300, 301)


@pytest.mark.parametrize("value", [0.5, 61, timedelta(hours=1)])
def test_duration_out_of_range(value):
    with pytest.raises(BadPolicy, match=r"ttl .* 1 .* 60 "):
        to_seconds(value, "ttl", minimum=1, maximum=60)


@pytest.mark.parametrize(
    ("seconds", "text"), [(0.31, "0.3 s"), (42, "42 s"), (320, "5 min 20 s"), (3660, "1 h 1 min"), (273_600, "3 d 4 h")]
)
def test_format(seconds, text):
    assert format_duration(seconds) == text
