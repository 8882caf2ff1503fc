"""More jobs are due together than a scheduler has threads."""

import functools
import threading
from unittest.mock import patch

import pytest

from politics import Group, Scheduler
from politics.scheduling.job_watch import JobWatch

JOBS = [f"job{number}" for number in range(20)]
DUE_SECONDS = 60


@pytest.fixture
def started():
    return []


@pytest.fixture
def scheduler(fake_clock, started):
    """Return a function that makes a scheduler with one thread. Its jobs are all due together, and take 1 s each."""

    def work(name):
        started.append(name)
        fake_clock.wait(threading.Event(), 1)

    def make(register):
        jobs = Scheduler("shop", store=register, threads=1)
        for name in JOBS:
            jobs.cron("1 0 * * *", name=name)(functools.partial(work, name))
        return jobs

    return make


def test_queued_jobs_are_read_only_when_their_turn_comes(fake_clock, fake_store, scheduler, started):
    register = fake_store.link()
    register.versions = fake_store.link().versions  # this store polls by reading, which must not be counted
    register.version = fake_store.link().version
    read = []
    read_cell = register.read
    with scheduler(register):
        fake_clock.advance(DUE_SECONDS - 0.5)
        register.read = lambda name: read.append(name) or read_cell(name)
        fake_clock.advance(len(JOBS))
    assert sorted(started) == sorted(JOBS)
    assert {read.count(f"shop/{name}") for name in JOBS} == {1}


def test_queued_jobs_obey_a_pause(fake_clock, fake_store, scheduler, started):
    group = Group("shop", store=fake_store.link())
    with scheduler(fake_store.link()):
        fake_clock.advance(DUE_SECONDS + 2.5)
        group.pause()
        fake_clock.advance(len(JOBS))
    assert len(started) == 3


@pytest.mark.parametrize("reason", ["pause", "deadline"])
def test_skip_does_not_wait_behind_the_queue(fake_clock, fake_store, scheduler, reason):
    jobs = scheduler(fake_store.link())
    jobs.cron("59 0 0 * * *", name="long")(lambda: fake_clock.wait(threading.Event(), 5))
    jobs.cron("1 1 0 * * *", name="skipped", deadline=1 if reason == "deadline" else None)(lambda: None)
    group = Group("shop/skipped", store=fake_store.link())
    with jobs:
        fake_clock.advance(DUE_SECONDS - 5)
        if reason == "pause":
            group.pause()
        fake_clock.advance(10)
        assert [run.outcome for run in group.history()] == ["skipped"]


def test_two_processes_share_the_queue_without_idling(fake_clock, fake_store, scheduler, started):
    with scheduler(fake_store.link()), scheduler(fake_store.link()):
        fake_clock.advance(DUE_SECONDS + len(JOBS) / 2 - 0.5)
        assert sorted(started) == sorted(JOBS)


@pytest.fixture
def rows():
    return dict.fromkeys(JOBS, "1 0 * * *")


@pytest.fixture
def brief_entries(fake_clock, fake_store, rows, started):
    """Return a scheduler with one thread. Its entries take 0.07 s each, so many of them end between two polls."""
    jobs = Scheduler("shop", store=fake_store.link(), threads=1)

    @jobs.each(rows.copy, refresh=DUE_SECONDS + 0.3)
    def report(key):
        started.append(key)
        fake_clock.wait(threading.Event(), 0.07)

    return jobs


def test_ending_between_polls_does_not_look_at_the_waiting_jobs(fake_clock, brief_entries, started):
    touched = set()

    def get_attribute(watch, name):
        touched.add(watch)
        return object.__getattribute__(watch, name)

    with brief_entries:
        fake_clock.advance(DUE_SECONDS + 0.1)
        with patch.object(JobWatch, "__getattribute__", get_attribute):
            fake_clock.advance(0.07)
        assert len(started) == 3
    assert len(touched) == 3  # the entry that has ended, the next one, and the source's job


def test_pause_between_polls_stops_the_waiting_jobs(fake_clock, fake_store, brief_entries, started):
    with brief_entries:
        fake_clock.advance(DUE_SECONDS + 0.1)
        for name in JOBS:
            Group(f"shop/report/{name}", store=fake_store.link()).pause()
        fake_clock.advance(5)
    assert len(started) == 2


def test_waiting_entries_can_be_removed_between_polls(fake_clock, brief_entries, rows, started):
    with brief_entries:
        fake_clock.advance(DUE_SECONDS + 0.29)
        for name in set(JOBS) - set(started):
            del rows[name]
        fake_clock.advance(5)
        assert brief_entries.running
    assert sorted(started) == sorted(rows)


def test_fixed_job_overtakes_the_waiting_entries_between_polls(fake_clock, brief_entries, started):
    brief_entries.cron("1 1 0 * * *", name="fixed")(lambda: started.append("fixed"))
    fake_clock.advance(0.5)  # so that its tick falls between two polls
    with brief_entries:
        fake_clock.advance(DUE_SECONDS + 5)
    assert started.index("fixed") == 15  # so many entries start in the first second


def skip_warnings(caplog):
    return [message for message in caplog.messages if message.startswith("shop/urgent: skipping")]


@pytest.mark.parametrize(
    ("schedule", "options"),
    [("2 1 0 * * *", {"deadline": 4}), ("2 1 0 * * *", {"deadline": 0.2}), ("2,7 1 0 * * *", {"catch_up": "latest"})],
)
def test_tick_that_is_skipped_behind_a_burst_names_threads(
    fake_clock, fake_store, scheduler, caplog, schedule, options
):
    jobs = scheduler(fake_store.link())
    jobs.cron(schedule, name="urgent", **options)(lambda: None)
    with jobs:
        fake_clock.advance(DUE_SECONDS + len(JOBS) + 5)
    [warning] = skip_warnings(caplog)
    assert "`threads`" in warning


def test_tick_that_is_skipped_behind_one_long_job_names_threads(fake_clock, fake_store, caplog):
    jobs = Scheduler("shop", store=fake_store.link(), threads=1)
    jobs.cron("1 0 * * *", name="long")(lambda: fake_clock.wait(threading.Event(), 200))
    jobs.cron("2 0 * * *", name="urgent", catch_up="skip")(lambda: None)
    with jobs:
        fake_clock.advance(300)
    [warning] = skip_warnings(caplog)
    assert "`threads`" in warning


def test_tick_that_was_too_late_before_the_burst_does_not_name_threads(fake_clock, fake_store, scheduler, caplog):
    jobs = scheduler(fake_store.link())
    jobs.cron("2 1 0 * * *", name="urgent", deadline=4)(lambda: None)
    with jobs:
        fake_clock.advance(1)
    fake_clock.advance(2 * DUE_SECONDS)
    with jobs:
        fake_clock.advance(len(JOBS) + 5)
    [warning] = skip_warnings(caplog)
    assert "threads" not in warning


def test_tick_that_is_lost_to_an_outage_does_not_name_threads(fake_clock, fake_store, scheduler, caplog):
    register = fake_store.link()
    jobs = scheduler(register)
    jobs.cron("2 0 * * *", name="urgent", deadline=4)(lambda: None)
    with jobs:
        fake_clock.advance(DUE_SECONDS + 2.5)
        register.cut = True
        fake_clock.advance(2 * DUE_SECONDS)
        register.cut = False
        fake_clock.advance(2 * DUE_SECONDS)
    [warning] = skip_warnings(caplog)
    assert "threads" not in warning
