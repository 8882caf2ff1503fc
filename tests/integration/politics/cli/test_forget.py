"""`politics forget` for a removed job."""

import contextlib

import pytest

from election import Candidate, open_register
from politics import Group, Scheduler, run_history
from tests.support.commands import politics
from tests.support.waiting import until


def test_forgotten_job_is_ignored_until_it_runs_again(old_store):
    def run(*words):
        return politics(*words, "--store", old_store)

    with contextlib.closing(open_register(old_store)) as register:
        note = {"tick": 1_764_036_000_000, "work": "ran"}
        with Candidate(register, "shop/gone").campaign(plan=lambda _view: note):
            assert run("forget", "shop/gone", "--yes").status == 1
        assert "shop/gone" in run("status", "--json").out
        assert run("forget", "shop/gone", "--yes").status == 0
        assert "shop/gone" not in run("status", "--json").out
        Candidate(register, "shop/gone").campaign(plan=lambda _view: note).resign()
        assert "shop/gone" in run("status", "--json").out


@pytest.mark.parametrize("replaces_a_worker", [False, True])
def test_a_scheduler_is_retired_only_once_it_has_stopped(old_store, replaces_a_worker):
    def run(*words):
        return politics(*words, "--store", old_store)

    if replaces_a_worker:
        with contextlib.closing(open_register(old_store)) as register:
            note = {"tick": 1_764_036_000_000, "work": "ran"}
            Candidate(register, "shop").campaign(plan=lambda _view: note).resign()
        assert run("forget", "shop", "--yes").status == 0

    jobs = Scheduler("shop", store=old_store)
    jobs.every(3600, name="bill", at_start=True)(lambda: None)
    with jobs:
        until(lambda: run_history("shop/bill", store=old_store))
        until(lambda: Group("shop", store=old_store).status().ok)
        refused = run("forget", "shop", "--yes")
        assert (refused.status, "shop/bill" in refused.said) == (1, True)
        assert run_history("shop/bill", store=old_store)
    until(lambda: not Group("shop", store=old_store).status().ok)
    assert run("forget", "shop", "--yes").status == 0
    assert "shop/bill" not in run("status", "--json").out
    assert "retired" in run("forget", "shop", "--yes").said


def test_closed_standard_input_needs_yes(old_store, monkeypatch):
    with contextlib.closing(open_register(old_store)) as register:
        register.swap("mailer", b"unreadable", None)
    monkeypatch.setattr("sys.stdin", None)  # as Python sets it after `<&-`
    result = politics("forget", "mailer", "--store", old_store)
    assert result.status == 2
    assert "--yes" in result.said
