"""A background worker whose store refuses it from the start."""

import copy
import logging
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from typing import Any

import pytest

from election import StoreUnavailable
from election.testing import FaultyRegister
from politics import Scheduler, TokenWorker
from politics.testing import Rehearsal

Worker = Scheduler | TokenWorker


@dataclass
class Login:
    """How the store responds, and what has happened so far."""

    accepted: bool = False
    permanent: bool = True
    failures: int = 0
    runs: list[None] = field(default_factory=list)


@pytest.fixture
def test() -> Iterator[Rehearsal]:
    with Rehearsal(raise_job_errors=True) as rehearsal:
        yield rehearsal


@pytest.fixture
def login(monkeypatch: pytest.MonkeyPatch) -> Login:
    login = Login()
    call = FaultyRegister._call

    def log_in_and_call(register: FaultyRegister, method: str, work: Callable[[], Any]) -> Any:
        if not login.accepted:
            login.failures += 1
            raise StoreUnavailable("wrong password", permanent=login.permanent)
        return call(register, method, work)

    monkeypatch.setattr(FaultyRegister, "_call", log_in_and_call)
    return login


@pytest.fixture(params=["worker", "scheduler"])
def worker(request: pytest.FixtureRequest, test: Rehearsal, login: Login) -> Worker:
    class Billing(TokenWorker):
        def perform(self, term: object) -> None:
            login.runs.append(None)

    if request.param == "worker":
        return Billing(group="shop", iteration_length=5)
    jobs = Scheduler("shop")
    jobs.every(5, name="bill")(lambda: login.runs.append(None))
    return jobs


def test_it_logs_in_and_logs_an_error_once_a_minute_until_it_is_accepted(
    test: Rehearsal, login: Login, worker: Worker, caplog: pytest.LogCaptureFixture
) -> None:
    worker.start()
    test.clock.advance(90)
    login.failures = 0
    test.clock.advance(180)
    assert login.failures == 3
    levels = [record.levelno for record in caplog.records if "wrong password" in record.getMessage()]
    assert levels == [logging.ERROR] * 5
    assert not worker.running

    login.accepted = True
    test.clock.advance(40)
    assert worker.running
    assert login.runs


def test_refusal_may_follow_an_outage_and_outlasts_another(test: Rehearsal, login: Login, worker: Worker) -> None:
    running = []
    login.permanent = False
    worker.start()
    for permanent in (False, True, False):
        login.permanent = permanent
        test.clock.advance(10)
        running.append(worker.running)
    assert running == [True, False, False]


def test_same_error_is_an_outage_once_the_store_has_responded(test: Rehearsal, login: Login, worker: Worker) -> None:
    login.accepted = True
    worker.start()
    test.clock.advance(1)
    login.accepted = False
    test.clock.advance(20)
    assert worker.running


@pytest.mark.parametrize("starts", [1, 3])
def test_one_stop_ends_all_retries(test: Rehearsal, login: Login, worker: Worker, starts: int) -> None:
    for _ in range(starts):
        worker.start()
        test.clock.advance(10)
        assert not worker.running
    worker.stop()
    login.failures = 0
    test.clock.advance(200)
    assert login.failures == 0


def test_new_object_replaces_one_that_was_found_not_running(test: Rehearsal, login: Login, worker: Worker) -> None:
    replacement = copy.copy(worker)
    worker.start()
    test.clock.advance(2)
    assert not worker.running
    login.accepted = True
    with replacement:
        test.clock.advance(10)
    assert login.runs

    login.runs.clear()
    test.clock.advance(70)
    assert not login.runs


def test_workers_that_are_started_side_by_side_all_recover(test: Rehearsal, login: Login, worker: Worker) -> None:
    sibling = copy.copy(worker)
    worker.start()
    test.clock.advance(2)
    sibling.start()
    assert not worker.running
    TokenWorker(group="other").start(lambda: None)
    login.accepted = True
    test.clock.advance(10)
    assert worker.running
    assert sibling.running


def test_start_tries_again_immediately(test: Rehearsal, login: Login, worker: Worker) -> None:
    worker.start()
    test.clock.advance(70)
    login.accepted = True
    worker.start()
    test.clock.advance(6)
    assert login.runs


def test_restart_is_harmless_if_the_worker_has_recovered_since(test: Rehearsal, login: Login, worker: Worker) -> None:
    worker.start()
    test.clock.advance(2)
    login.accepted = True
    test.clock.advance(5)
    worker.start()
    with pytest.raises(RuntimeError, match="already running"):
        worker.start()
    worker.stop()
    login.runs.clear()
    test.clock.advance(30)
    assert not login.runs


def test_scheduler_that_is_changed_does_not_recover_with_its_old_settings(test: Rehearsal, login: Login) -> None:
    jobs = Scheduler("shop")
    jobs.every(5, name="bill")(lambda: None)
    jobs.start()
    test.clock.advance(2)
    jobs.every(5, name="added")(lambda: login.runs.append(None))
    login.accepted = True
    test.clock.advance(5)
    jobs.start()
    test.clock.advance(6)
    assert login.runs
