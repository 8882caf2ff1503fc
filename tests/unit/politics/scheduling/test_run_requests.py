"""The requests that a scheduled run does without, and the commands that it must still notice."""

import threading
from unittest.mock import Mock

import pytest

from election import ask_to_resign
from politics import Group, Scheduler

DUE_SECONDS = 60


@pytest.fixture
def register(fake_store):
    """Return a client that counts its reads and subscriptions."""
    link = fake_store.link()
    link.versions = fake_store.link().versions  # this store polls by reading, which must not be counted
    link.version = fake_store.link().version
    link.read = Mock(wraps=link.read)
    link.watch = Mock(wraps=link.watch)
    return link


def test_run_subscribes_to_nothing(fake_clock, register):
    jobs = Scheduler("shop", store=register)
    jobs.cron("1 0 * * *", name="report")(lambda: fake_clock.wait(threading.Event(), 3))
    with jobs:
        fake_clock.advance(DUE_SECONDS + 5)
    assert register.watch.call_count == 0


def test_request_to_resign_is_noticed_within_a_poll_interval(fake_clock, fake_store, register):
    stopped = threading.Event()
    jobs = Scheduler("shop", store=register)

    @jobs.cron("1 0 * * *")
    def report(term):
        term.lost.wait()
        stopped.set()

    with jobs:
        fake_clock.advance(DUE_SECONDS + 0.05)
        ask_to_resign(fake_store.link(), "shop/report")
        fake_clock.advance(0.25)
        assert stopped.is_set()


@pytest.fixture
def starts(fake_clock, register):
    """Run `shop/report`, which ends while a slow hook holds up the polling thread. That resumes in a second."""
    times = []

    class SlowHook(Scheduler):
        def on_event(self, event):
            if times and (event.kind, event.group) == ("elected", "shop/other"):
                fake_clock.wait(threading.Event(), 1.5)

    jobs = SlowHook("shop", store=register)
    jobs.cron("1 1 0 * * *", name="other")(lambda: None)

    @jobs.cron("1 0 * * *")
    def report():
        times.append(fake_clock.now())
        fake_clock.wait(threading.Event(), 1.2)

    with jobs:
        fake_clock.advance(DUE_SECONDS + 1.5)
        yield times


def test_busy_scheduler_does_not_read_its_own_release(fake_clock, register, starts):
    register.read.reset_mock()
    fake_clock.advance(5)
    assert len(starts) == 1
    assert "shop/report" not in [call.args[0] for call in register.read.call_args_list]


def test_trigger_just_after_the_release_is_noticed_by_the_next_poll(fake_clock, fake_store, starts):
    Group("shop/report", store=fake_store.link()).trigger()
    fake_clock.advance(1.1)
    assert len(starts) == 2
