"""The requests that a scheduled run does without, and the commands that it must still notice."""

import threading
from unittest.mock import Mock

import pytest

from election import ask_to_resign
from politics import Scheduler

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


@pytest.mark.parametrize(("seconds", "subscriptions"), [(0.2, 0), (0.3, 1)])
def test_run_subscribes_only_if_it_lasts(fake_clock, register, seconds, subscriptions):
    jobs = Scheduler("shop", store=register)
    jobs.cron("1 0 * * *", name="report")(lambda: fake_clock.wait(threading.Event(), seconds))
    with jobs:
        fake_clock.advance(DUE_SECONDS + 5)
    assert register.watch.call_count == subscriptions


def test_request_to_resign_from_before_the_subscription_is_noticed(fake_clock, fake_store, register):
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
