"""Lease records open intact: iterations, attempts, failures, takeovers and orders."""

import contextlib
import queue
from typing import Any, NamedTuple

import pytest

from election import (
    Candidate,
    Event,
    LeasePolicy,
    look,
    open_register,
)
from politics import (
    Group,
    Retry,
    TokenWorker,
)
from politics.worker.record.failures import Cause, Failures, read_failures
from tests.released import written_since
from tests.support.commands import politics
from tests.support.samples import TTL, load_sample, record_of
from tests.support.waiting import DEADLINE, until


class Run(NamedTuple):
    iteration: int
    takeover: bool
    fence: int


def first_run(store: str, group: str, **options: Any) -> Run:
    """Start a worker, and return the term of its first run."""
    runs = queue.SimpleQueue[Run]()
    with contextlib.closing(open_register(store)) as register:
        worker = TokenWorker(group=group, lease_ttl=TTL, store=register, announce=False, **options)
        worker.start(lambda term: runs.put(Run(term.iteration, term.takeover, term.fence)))
        try:
            return runs.get(timeout=DEADLINE)
        finally:
            worker.stop()


TAKEOVER = ("app1:101", "app2:102", 1893456040100)


@pytest.fixture
def register(release, fake_store):
    """A store that holds the record of a leader that took over from a crashed one."""
    return load_sample(fake_store, release, "takeover")


@written_since("0.1.0")
def test_finished_iteration_is_not_rerun(store: str) -> None:
    before = record_of(store, "done")
    run = first_run(store, "done", iteration_length=2.0, on_failover="skip")
    assert (run.iteration, run.takeover, run.fence > before.fence) == (2, False, True)


@written_since("0.1.0")
def test_interrupted_iteration_is_rerun_as_a_takeover(store: str) -> None:
    before = record_of(store, "interrupted")
    run = first_run(store, "interrupted", iteration_length=2.0)
    assert (run.iteration, run.takeover, run.fence > before.fence) == (1, True, True)


@written_since("0.2.0")
def test_pending_trigger_runs_although_no_tick_is_due(store: str) -> None:
    assert first_run(store, "triggered", schedule="0 0 29 2 *", catch_up="skip")


@written_since("0.2.0")
def test_paused_group_stays_paused_until_resumed(store: str) -> None:
    events, runs = queue.SimpleQueue[Event](), queue.SimpleQueue[int]()
    options: Any = {"iteration_length": 0.5, "lease_ttl": TTL, "store": store, "announce": False}
    worker = TokenWorker(group="paused", on_event=events.put, **options)
    worker.start(lambda term: runs.put(term.iteration))
    try:
        until(lambda: events.get(timeout=DEADLINE).fields.get("reason") == "the group is paused")
        assert runs.empty()
        assert politics("resume", "paused", "--store", store).status == 0
        assert runs.get(timeout=DEADLINE) > 2
    finally:
        worker.stop()


@written_since("0.2.0")
def test_resign_request_for_a_dead_leader_does_not_affect_its_successor(store: str) -> None:
    assert record_of(store, "asked").asked
    with (
        contextlib.closing(open_register(store)) as register,
        Candidate(register, "asked", LeasePolicy(TTL)).campaign(DEADLINE) as term,
    ):
        term.renew()
        assert not term.lost.is_set()


@written_since("0.4.0")
def test_canceled_iteration_is_not_rerun(store):
    terms = queue.SimpleQueue()
    worker = TokenWorker(group="canceled", iteration_length=0.5, lease_ttl=TTL, store=store, announce=False)
    worker.start(terms.put)
    try:
        term = terms.get(timeout=DEADLINE)
    finally:
        worker.stop()
    assert term.iteration > 1
    assert not term.takeover


@written_since("0.5.0")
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


@written_since("0.5.0")
def test_successor_continues_the_count_of_attempts(load, fake_clock):
    load("exited_job")
    terms = []
    TokenWorker(group="job").start(terms.append)
    fake_clock.advance(5)
    assert [(term.iteration, term.attempt) for term in terms] == [(1, 2)]


@written_since("0.5.0")
def test_canceled_job_is_not_known_to_have_ended(load):
    with pytest.raises(TimeoutError, match="without the lease"):
        Group("job", store=load("abandoned_job")).cancel(wait=0)


@written_since("2.0.0")
def test_job_that_outlasted_a_shutdown_is_rerun_without_counting_a_crash(release, fake_store, fake_clock):
    load_sample(fake_store, release, "shutdown")
    terms = []
    TokenWorker(group="job", iteration_length=600).start(terms.append)
    fake_clock.advance(30)
    assert [(term.iteration, term.attempt, term.takeover) for term in terms] == [(1, 1, True)]


@written_since("0.3.0")
@pytest.mark.parametrize("group", ["retried", "crashed"])
def test_attempts_continue_after_two_failures(store, group):
    terms, retry = queue.SimpleQueue(), Retry(retries=3, backoff=2)
    worker = TokenWorker(group=group, iteration_length=3600, on_error=retry, lease_ttl=TTL, store=store, announce=False)
    worker.start(terms.put)
    try:
        term = terms.get(timeout=DEADLINE)
    finally:
        worker.stop()
    assert (term.iteration, term.attempt, term.takeover) == (1, 3, True)


@written_since("0.6.0")
def test_record_names_both_leaders(register):
    assert look(register, "job").takeover == TAKEOVER


@written_since("0.6.0")
def test_next_takeover_replaces_it(register, fake_clock):
    fence = look(register, "job").fence
    TokenWorker(group="job", iteration_length=600).start(lambda: None)
    fake_clock.advance(30)
    record = look(register, "job")
    assert record.fence > fence
    assert record.takeover.predecessor == "app2:102"
