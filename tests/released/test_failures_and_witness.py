"""Samples of the formats that are new in 0.5.0 open intact. `data/0.5.0/write.py` shows what they contain."""

import json

import pytest

from election import Lock, look
from election.testing import FakeClock, FaultyStore
from election.witness import confirm_no_loss
from politics import Group, TokenWorker
from politics.worker.cron.job_list import read_job_list
from politics.worker.failures import Cause, Failures, read_failures
from tests.released import releases_from
from tests.support.samples import DATA

pytestmark = pytest.mark.parametrize("release", releases_from("0.5.0"))


def fill(store, cells):
    register = store.link()
    for key, data in cells.items():
        assert register.swap(key, bytes.fromhex(data), None)
    return register


@pytest.fixture
def load(release, fake_store):
    """Return a function that fills the store with what one step of `write.py` wrote."""
    steps = json.loads((DATA / release / "cells.json").read_text())
    return lambda step: fill(fake_store, steps[step])


def test_witness_proves_what_its_writer_saw_and_no_more(release):
    sample = json.loads((DATA / release / "witness.json").read_text())
    register = fill(FaultyStore(FakeClock()), sample["cells"])
    register.loss_fingerprint = lambda: (sample["fingerprint"], 0.0)
    assert confirm_no_loss(register, 1.9, drift=0)
    assert not confirm_no_loss(register, 60, drift=0)


def test_job_list(load):
    assert read_job_list(load("job_list"), "office") == {"office/report", "office/clean up"}


@pytest.mark.parametrize(
    ("step", "failures"),
    [
        ("interrupted_runs", Failures(interruptions=4)),
        ("dropped_run", Failures(dropped=1)),
        ("exited_job", Failures(1, "the worker ends: SystemExit: 3", cause=Cause.EXIT)),
    ],
)
def test_recorded_failures(load, step, failures):
    assert read_failures(look(load(step), "job").note) == failures


def test_failures_of_a_shard(load):
    failures = read_failures(look(load("failed_shard"), "job/0").note)
    assert failures.count >= 3
    assert "disk full" in failures.error


def test_successor_continues_the_count_of_attempts(load, fake_clock):
    load("exited_job")
    terms = []
    TokenWorker(group="job").start(terms.append)
    fake_clock.advance(5)
    assert [(term.iteration, term.attempt) for term in terms] == [(1, 2)]


def test_canceled_job_is_not_known_to_have_ended(load):
    with pytest.raises(TimeoutError, match="without the lease"):
        Group("job", store=load("abandoned_job")).cancel(wait=0)


def test_long_lock_name_keeps_its_key(load):
    register = load("long_lock_name")
    keys = list(register.names())
    with Lock("order " * 20 + "7", store=register) as term:
        assert term.name in keys
