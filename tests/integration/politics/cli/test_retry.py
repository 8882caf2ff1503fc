"""`politics retry` finishes a failed run, and `politics trigger` asks before it discards that run's progress."""

import contextlib
import sys
from pathlib import Path

import pytest

from politics import Group, Retry, Scheduler, resumable
from tests.support.commands import politics
from tests.support.terminal import terminal
from tests.support.waiting import until

POLITICS = Path(sys.executable).with_name("politics")
NAME = "shop/bill"
ITEMS = list(range(10))


@pytest.fixture
def fail(old_store):
    """Return a function that has a run fail at item 4, and returns the items that are done. Nothing fails after it."""
    done, bad = [], [4]

    @resumable(lambda: ITEMS)
    def bill(item):
        if item in bad:
            raise KeyError(bad.pop())
        done.append(item)

    def fail(on_error):
        jobs = Scheduler("shop", store=old_store, announce=False, lease_ttl=60)
        jobs.every("1d", at_start=True, on_error=on_error)(bill)
        stack.enter_context(jobs)
        group = Group(NAME, store=old_store)
        until(lambda: group.history() and not group.status().running)
        return done

    with contextlib.ExitStack() as stack:
        yield fail


def test_retry_reports_like_a_trigger(fail, old_store):
    done = fail("done")
    assert "item 4" in politics("history", NAME, "--store", old_store).out
    assert politics("retry", NAME, "--store", old_store).status == 0
    assert done == ITEMS
    assert "done (retry)" in politics("history", NAME, "--store", old_store).out
    refusal = politics("retry", NAME, "--store", old_store)
    assert (refusal.status, done) == (1, ITEMS)
    assert f"politics trigger {NAME}" in refusal.said


@pytest.mark.parametrize(("name", "keyword"), [("shop", NAME), ("shop/bil", NAME), ("nobody", "no record")])
def test_retry_explains_a_wrong_name(fail, old_store, name, keyword):
    fail("done")
    refusal = politics("retry", name, "--store", old_store)
    assert refusal.status == 1
    assert keyword in refusal.said


@pytest.mark.parametrize("options", [(), ("--tick", "2026-01-01T00:00:00Z")], ids=["trigger", "backfill"])
@pytest.mark.parametrize("is_paused", [False, True])
def test_script_cannot_discard_a_run_that_awaits_its_retry(fail, old_store, options, is_paused):
    done = fail(Retry(backoff="1h"))
    if is_paused:
        Group(NAME, store=old_store).pause()
    refusal = politics("trigger", NAME, *options, "--store", old_store)
    assert refusal.status == 2
    assert f"politics retry {NAME}" in refusal.err
    assert politics("trigger", NAME, "--yes", "--store", old_store).status == 0
    assert done == ITEMS[:4] + ITEMS


def test_script_is_only_warned_once_the_run_is_over(fail, old_store):
    done = fail("done")
    result = politics("trigger", NAME, "--store", old_store)
    assert (result.status, done) == (0, ITEMS[:4] + ITEMS)
    assert f"politics retry {NAME}" in result.err


@pytest.mark.parametrize(("key", "status"), [("\x03", 130), ("\n", 1), ("y\n", 0)])
def test_person_is_asked(fail, old_store, key, status):
    done = fail("done")
    with terminal(POLITICS, "trigger", NAME, "--store", old_store) as asking:
        asking.see("[y/N]")
        asking.await_reading()
        asking.type(key)
        assert asking.wait() == status
    assert done == ITEMS[:4] + ITEMS * (status == 0)
