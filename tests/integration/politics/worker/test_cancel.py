"""`politics cancel` and repeated options with real processes."""

import json
import secrets
import sys

import pytest

from politics import Group, feed, items
from tests.support import commands
from tests.support.feeds import done_one_by_one
from tests.support.processes import running, suspend
from tests.support.waiting import STEADY_TTL, until

APP = """
import asyncio, signal, sys, threading
from politics import Retry, Scheduler, TokenWorker

async def bill(term):
    print("started", term.attempt, flush=True)
    await asyncio.Event().wait()

def deaf(term):
    print("started", term.attempt, flush=True)
    threading.Event().wait()

jobs = Scheduler("NAME", finish_on_stop=True, grace=120)
jobs.cron(["@start", "0 0 1 1 *"], on_error=Retry(backoff=0))(bill)

class Deaf(TokenWorker):
    group, announce, grace = "NAME/bill", False, 0.2
    perform = staticmethod(deaf)

if __name__ == "__main__":  # as in a web application
    Deaf(store=sys.argv[1], lease_ttl=LEASE_TTL, announce="announce" in sys.argv).start()
    signal.signal(signal.SIGTERM, lambda *_: sys.exit())
    threading.Event().wait()
"""


@pytest.fixture
def name():
    return secrets.token_hex(4)


@pytest.fixture
def app(name, tmp_path):
    (tmp_path / "app.py").write_text(APP.replace("NAME", name).replace("LEASE_TTL", str(STEADY_TTL)))
    return tmp_path / "app.py"


@pytest.fixture
def move_to_another_host(monkeypatch):
    """Return a function that puts this process into another PID namespace, as far as reports can tell."""
    return lambda: monkeypatch.setattr("election.runtime.process_tags.own_tag", lambda: "0" * 12)


def is_stuck(job, url):
    return "stuck" in {problem.reason for problem in Group(job, store=url).status().problems}


def errors(job, store):
    return [run["error"] for run in json.loads(commands.politics("history", job, "--json", *store).out)]


def test_cancel_stops_an_async_job_that_a_shutdown_lets_finish(app, name, old_memcached):
    job, store = f"{name}/bill", ("--store", old_memcached.url)
    with running(sys.executable, "-m", "politics", "run", f"{app}:jobs", *store) as process:
        process.line("started 1")
        process.popen.terminate()
        assert commands.politics("cancel", job, *store).status == 0
        assert process.result()[0] == 0
    assert errors(job, store) == ["canceled by an operator"]
    assert commands.politics("cancel", job, *store).status == 1


def test_job_that_ignores_a_cancel_ends_its_process(app, name, old_memcached):
    job, store = f"{name}/bill", ("--store", old_memcached.url)
    schedules = ("--schedule", "@start", "--schedule", "0 0 1 1 *")  # only the first one runs it now
    with running(sys.executable, "-m", "politics", "run", f"{app}:Deaf", *schedules, *store) as process:
        process.line("started 1")
        assert commands.politics("cancel", job, *store).status == 0
        assert process.result()[0] == 124
    assert errors(job, store) == ["canceled by an operator"]


def test_cancel_fails_until_the_process_of_an_abandoned_job_has_exited(app, name, old_memcached):
    job, store = f"{name}/bill", ("--store", old_memcached.url)
    with running(sys.executable, str(app), old_memcached.url) as process:
        process.line("started 1")
        assert commands.politics("cancel", job, "--wait", "0", *store).status == 0
        until(lambda: commands.politics("history", job, *store).out.count("canceled"))
        refused = commands.politics("cancel", job, "--wait", "0.1", *store)
        assert refused.status == 75
        assert str(process.popen.pid) in refused.err
        process.stop()
    assert commands.politics("cancel", job, *store).status == 1


@pytest.mark.skipif(sys.platform != "linux", reason="needs /proc")
def test_abandoned_job_is_reported_until_its_process_is_killed(
    app, name, old_memcached, move_to_another_host, monkeypatch
):
    job, url = f"{name}/bill", old_memcached.url
    with running(sys.executable, str(app), url, "announce") as process:
        process.line("started 1")
        Group(job, store=url).cancel()
        until(lambda: is_stuck(job, url))
        (row,) = json.loads(commands.politics("status", job, "--json", "--store", url).out)
        assert "stuck" in [problem["reason"] for problem in row["problems"]]
        monkeypatch.setattr("politics.cli.check.RECHECK_SECONDS", 0.0)
        checked = commands.politics("status", job, "--check", "--store", url)
        assert (checked.status, f":{process.popen.pid}" in checked.out) == (2, True)
        move_to_another_host()
        until(lambda: is_stuck(job, url), "its announcement")
    assert commands.politics("cancel", job, "--wait", "0", "--store", url).status == 75
    monkeypatch.undo()
    assert not is_stuck(job, url)
    ended = commands.politics("cancel", job, "--store", url)
    assert (ended.status, str(process.popen.pid) in ended.out) == (0, True)
    move_to_another_host()
    assert not Group(job, store=url).cancel(wait=0)


@pytest.mark.skipif(sys.platform != "linux", reason="needs /proc")
def test_cancel_fails_while_the_leader_is_frozen(app, name, old_memcached):
    job, url = f"{name}/bill", old_memcached.url
    with running(sys.executable, str(app), url) as leader:
        leader.line("started 1")
        suspend(leader.popen)
        with pytest.raises(TimeoutError, match=str(leader.popen.pid)):
            Group(job, store=url).cancel(wait=0)
        with running(sys.executable, str(app), url):
            refused = commands.politics("cancel", job, "--wait", "1h", "--store", url)
    assert (refused.status, str(leader.popen.pid) in refused.err) == (75, True)


@pytest.mark.skipif(sys.platform != "linux", reason="needs /proc")
def test_only_the_host_of_a_killed_leader_knows_that_its_job_has_ended(app, name, old_memcached, move_to_another_host):
    job, url = f"{name}/bill", old_memcached.url
    with running(sys.executable, str(app), url) as leader:
        leader.line("started 1")
    assert commands.politics("cancel", job, "--store", url).status == 0
    assert Group(job, store=url).cancel(wait=0)
    move_to_another_host()
    assert commands.politics("cancel", job, "--wait", "0.1", "--store", url).status == 75


def test_cancel_says_that_it_does_not_apply_to_a_feed(name):
    store = f"memory://{name}"
    with feed(name, ["Ann"], store=store) as batch:
        answers = [commands.politics("cancel", name, "--store", store) for _ in done_one_by_one(items(batch))]
    answers.append(commands.politics("cancel", name, "--store", store))  # after it has finished
    assert [(ended.status, "is a feed" in ended.said) for ended in answers] == [(1, True)] * 2
