"""`politics history` shows the run that is going, and says what it cannot list."""

import contextlib
import json
import re
import threading
import time

import pytest

from election import Lock, open_register
from politics import Scheduler, run_history
from politics.ops.history_notices import MAX_NAMED, dropped_runs, slow_runs
from politics.worker.history.cell import RunHistory, encode_runs, history_key
from tests.support.commands import politics
from tests.support.overview import leave_locks, run
from tests.support.waiting import DEADLINE


def write_history(store, name, outcomes):
    """Store a run for each minute up to now. `outcomes` are newest first."""
    runs = [run(time.time() - 60 * age, outcome, iteration=1000 - age) for age, outcome in enumerate(outcomes)]
    with contextlib.closing(open_register(store)) as register:
        leave_locks(register, [name])
        register.swap(history_key(name), encode_runs(runs), None)


@pytest.mark.parametrize("output", [[], ["--json"]], ids=["table", "json"])
def test_notice_names_the_jobs_that_have_dropped_runs_of_the_period(old_store, output):
    write_history(old_store, "mail", ["done"] * 300 + ["failed"])
    write_history(old_store, "feed", ["failed"] * 300)

    def incomplete(*options):
        result = politics("history", "--store", old_store, *options, *output)
        assert result.status == 0
        assert "dropped" not in result.out
        return sorted(re.findall(r"(\w+) of (\w+) before", result.err))

    assert incomplete("--failed", "--since", "12h") == [("Failures", "feed")]
    assert incomplete("--since", "12h") == [("Runs", "feed"), ("Runs", "mail")]
    assert incomplete("--since", "1h") == incomplete("--since", "12h", "-n", "5") == incomplete("--failed") == []
    assert incomplete("--failed", "--since", "12h", "-n", "101") == [("Failures", "feed")]


def test_table_with_a_gap_has_a_notice_without_since(old_store):
    write_history(old_store, "mail", ["done"] * 300 + ["failed"])
    write_history(old_store, "feed", ["done"] * 300)
    assert re.findall(r"Runs of (\w+)", politics("history", "--store", old_store).err) == ["mail"]
    assert politics("history", "mail", "-n", "99", "--store", old_store).err == ""


def test_notice_joins_the_line_of_an_empty_result(old_store):
    with contextlib.closing(open_register(old_store)) as register:
        register.swap(history_key("mail"), encode_runs([run(time.time())], round(time.time() * 1000)), None)
    result = politics("history", "mail", "--failed", "--since", "12h", "--store", old_store)
    (line,) = result.out.splitlines()
    assert ("dropped" in line, result.err) == (True, "")


def test_notice_counts_the_jobs_that_it_does_not_name():
    histories = {f"report/{number}": RunHistory([], 5000, 5000) for number in range(MAX_NAMED + 7)}
    notices = dropped_runs(histories, 0, failed=True)
    assert len(notices) == MAX_NAMED
    assert "7 more" in notices[-1]


@pytest.mark.parametrize(
    ("seconds", "longest", "iteration", "is_reported"),
    [(9, 1, 7, False), (11, 1, 7, True), (119, 60, 7, False), (121, 60, 7, True), (121, 60, None, False)],
)
def test_run_is_slow_after_twice_the_longest_success(seconds, longest, iteration, is_reported):
    earlier = [run(2000, "failed", 3600), run(1000, "done", longest)]
    history = RunHistory(earlier, running=run(9000, "running", seconds, iteration=iteration))
    assert len(slow_runs({"bill": history})) == is_reported


def test_only_the_table_has_the_run_that_is_going(old_store):
    started, finish = threading.Event(), threading.Event()
    jobs = Scheduler("shop", store=old_store, announce=False, lease_ttl=DEADLINE)

    @jobs.every("1d", at_start=True)
    def bill():
        started.set()
        finish.wait()

    def outcomes(*arguments):
        return re.findall(r"  (running|done)  ", politics("history", *arguments, "--store", old_store).out)

    with jobs, Lock("order-17", store=old_store), contextlib.ExitStack() as stack:
        stack.callback(finish.set)
        assert started.wait(DEADLINE)
        assert outcomes() == outcomes("shop") == outcomes("shop/bill", "-n", "1") == outcomes("order-17") == ["running"]
        assert outcomes("shop", "--failed") == []
        assert json.loads(politics("history", "shop", "--json", "--store", old_store).out) == []
        assert run_history("shop", store=old_store) == []
    assert outcomes("shop") == ["done"]


@pytest.mark.parametrize("command", ["history", "status"])
def test_url_in_the_place_of_a_name_is_a_usage_error_without_a_store(old_store, monkeypatch, command):
    monkeypatch.delenv("POLITICS_STORE", raising=False)
    name = "sqlite:///shop.db"
    result = politics(command, name)
    assert (result.status, "Write --store" in result.err) == (2, True)
    write_history(old_store, name, ["done"])
    assert politics(command, name, "--store", old_store).status == 0
