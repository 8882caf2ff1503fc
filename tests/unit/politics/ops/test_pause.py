"""A command for all jobs of a scheduler reaches each of them, whatever happens to its batch."""

import pytest

from election import StoreUnavailable, look
from election.cell import write_orders
from election.record import PAUSED, is_retired
from election.testing import Fault
from politics import Scheduler
from politics.ops.control import CommandRejected, retire_all
from politics.ops.pause import set_paused

JOBS = ["shop/a", "shop/b", "shop/c"]


@pytest.fixture
def register(fake_store, fake_clock):
    scheduler = Scheduler("shop")
    for job in JOBS:
        scheduler.every(5, name=job.removeprefix("shop/"))(lambda: None)
    with scheduler:
        fake_clock.advance(20)
    return fake_store.link()


def write_before_the_batch(register, job):
    def interfere(method):
        if method == "swap_many":
            write_orders(register.store.link(), job, lambda _record: {"other": 1})

    register.before = interfere


def test_job_with_a_conflict_is_paused_and_keeps_its_place(register):
    write_before_the_batch(register, "shop/a")
    assert list(set_paused(register, "shop", paused=True)) == [(job, False) for job in JOBS]
    assert look(register, "shop/a").orders.keys() == {"other", PAUSED}


def test_job_with_a_conflict_is_retired(register):
    write_before_the_batch(register, "shop/a")
    retire_all(register, {job: look(register, job).fence for job in JOBS})
    assert all(is_retired(look(register, job)) for job in JOBS)


@pytest.mark.parametrize("fault", Fault)
def test_batch_without_a_response_changes_no_result(register, fault):
    for paused in (True, False):
        register.fail(fault)
        assert list(set_paused(register, "shop", paused=paused)) == [(job, not paused) for job in JOBS]
        assert {PAUSED in look(register, job).orders for job in JOBS} == {paused}


def test_outage_during_the_batch_says_that_it_may_have_landed(register):
    def cut(method):
        register.cut |= method == "swap_many"

    register.before = cut
    with pytest.raises(StoreUnavailable, match="anyway"):
        list(set_paused(register, "shop", paused=True))


@pytest.mark.parametrize(("failing", "error"), [("read", StoreUnavailable), ("swap", CommandRejected)])
def test_error_that_ends_with_a_period_gets_no_second_one(register, failing, error):
    called = set()

    def close(method):
        called.add(method)
        if "swap_many" in called and method in ("swap_many", failing):
            raise StoreUnavailable("Connection closed by server.")

    register.before = close
    with pytest.raises(error, match=r"by server\. .* anyway"):
        list(set_paused(register, "shop", paused=True))
