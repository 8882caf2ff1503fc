"""A resumable run overcomes errors by itself, and names the item at which it gives up."""

import threading

import pytest

from politics import BadPolicy, Group, Retry, resumable
from politics.health.verdict import Reason, Severity, worst_level
from tests.support.resumable_jobs import ITEMS, NAME, reasons, status


@pytest.mark.parametrize("on_error", [None, Retry(retries=1, backoff=1), "retry"], ids=str)
def test_run_survives_one_error_at_every_item(start, ledger, fake_clock, on_error):
    ledger.raises = ITEMS.copy()
    start(ledger.job, on_error=on_error)
    for _ in range(700):
        fake_clock.advance(0.5)
        assert status().failures.count <= 1
        assert worst_level(Group(NAME).status().problems) < Severity.CRITICAL or not ledger.done
        if ledger.done == ITEMS:
            return
    pytest.fail(f"only {ledger.done} were done")


def test_run_that_has_overcome_its_error_has_no_problem(start, ledger, fake_clock):
    ledger.raises = [2]
    start(ledger.job, on_error=Retry(backoff=4))
    ledger.advance_to(2)
    fake_clock.advance(1)
    assert reasons() == [Reason.RETRYING]
    ledger.advance_to(4)
    assert (status().running, reasons()) == (True, [])


def test_delay_starts_again_after_a_finished_item(start, ledger, fake_clock):
    ledger.raises = ITEMS.copy()
    start(ledger.job, on_error=Retry(retries=20, backoff=2))
    fake_clock.advance(60)
    assert ledger.done == ITEMS


@pytest.mark.nightly
def test_run_outlasts_more_errors_than_any_policy_allows(start, fake_clock):
    seen = set()

    @resumable(lambda: range(1010))
    def job(item):
        if item not in seen:
            seen.add(item)
            raise ConnectionError

    start(job, on_error=Retry(retries=1, backoff=0.001))
    while len(seen) < 1010:
        fake_clock.advance(20)
        assert status().failures.count <= 1
    fake_clock.advance(20)
    assert Group(NAME).history()[0].outcome == "done"


def test_item_that_keeps_failing_is_named_and_counted_alone(start, ledger, fake_clock, own_log):
    ledger.raises = [1, 2, 3, 6, 6]
    start(ledger.job)
    fake_clock.advance(200)
    assert ledger.done == ITEMS[:6]
    assert [run.item for run in Group(NAME).history()] == ["6", "6", "3", "2", "1"]
    assert (status().failures.count, reasons()) == (2, [Reason.FAILED])
    (advice,) = [line for line in own_log.messages if "politics retry" in line]
    assert "item 6" in advice
    assert "3 more items" in advice


def raise_bad_policy(term):
    raise BadPolicy("wrong")


def raise_error(term):
    raise ConnectionError


@pytest.mark.parametrize(
    ("fail", "options"),
    [
        (raise_bad_policy, {}),
        (lambda term: term.lost.wait(), {"time_limit": 5}),
        (raise_error, {"on_error": "done"}),
        (raise_error, {"on_failover": "skip"}),
    ],
    ids=["bad policy", "time limit", "done", "skip"],
)
def test_default_retry_does_not_apply(start, fake_clock, fail, options):
    start(resumable(lambda: ITEMS)(lambda item, term: item == 4 and fail(term)), **options)
    fake_clock.advance(200)
    assert [(run.outcome, run.item) for run in Group(NAME).history()] == [("failed", "4")]


def test_plain_job_is_not_retried_by_default(start, fake_clock):
    start(raise_error)
    fake_clock.advance(200)
    assert [(run.outcome, run.item) for run in Group(NAME).history()] == [("failed", None)]


def test_crash_does_not_use_up_the_default_retry(start, ledger, fake_clock, fake_store):
    ledger.raises = [7]
    leader = start(ledger.job)
    ledger.advance_to(2)
    start(ledger.job)
    fake_store.cut(leader)
    fake_clock.advance(120)
    assert sorted(set(ledger.done)) == ITEMS


def test_time_limits_bound_a_run_but_overcome_errors_do_not_count(start, fake_clock):
    raises = {0, 1, 2, 3}

    @resumable(lambda: range(1000))
    def job(item):
        if item in raises:
            raises.remove(item)
            raise ConnectionError
        fake_clock.wait(threading.Event(), 1)

    start(job, on_error=Retry(retries=2, backoff=1), time_limit=10)
    fake_clock.advance(200)
    errors = [run.error.partition(":")[0] for run in reversed(Group(NAME).history())]
    assert errors == ["ConnectionError"] * 4 + ["TimeLimitExceeded"] * 3


def test_job_that_keeps_starting_over_gives_up(start, fake_clock):
    folders = iter("abcdefgh")

    def source():
        folder = next(folders)
        return [f"{folder}/{item}" for item in ITEMS]

    start(resumable(source)(lambda item: item.endswith("9") and 1 / 0), on_error=Retry(retries=2, backoff=1))
    fake_clock.advance(60)
    assert [run.item for run in Group(NAME).history()] == ["c/9", "b/9", "a/9"]


def test_cancel_names_the_first_unfinished_item(start, ledger, fake_clock):
    start(ledger.job)
    ledger.advance_to(3)
    Group(NAME).cancel()
    fake_clock.advance(20)
    (run,) = Group(NAME).history()
    assert run.item == run.to_json()["item"] == str(len(ledger.done))
