"""A suggested command acts on the store that the message is about, whatever `$POLITICS_STORE` says."""

import logging
import re
import shlex

import pytest

from politics import FeedIncomplete, Group, Scheduler, feed, items
from politics.jobs.databases.database import Database
from tests.support.commands import politics
from tests.support.processes import free_port
from tests.support.servers.redis import RedisServer
from tests.support.waiting import until


class Deployment:
    """A scheduler whose only job fails."""

    def __init__(self, store):
        self.store = store
        self.runs = 0
        self.group = Group("shop/bill", store=store)
        self.jobs = Scheduler("shop", store=store)
        self.jobs.cron("0 3 1 1 *", name="bill")(self.bill)

    def bill(self):
        self.runs += 1
        raise ConnectionError("the bank is down")

    def suggested(self, *options):
        """Return the words of each command in its status, without the leading `politics`."""
        shown = politics("status", "shop", "--store", self.store, *options).out
        return [shlex.split(command) for command in re.findall(r"(?:`|: )politics ([^`\n]+)", shown)]


@pytest.fixture
def deployments(tmp_path, monkeypatch):
    staging, production = (Deployment(f"sqlite:///{tmp_path}/my shop.db{prefix}") for prefix in ("?prefix=test", ""))
    monkeypatch.setenv("POLITICS_STORE", production.store)
    with staging.jobs, production.jobs:
        until(lambda: staging.group.status().next_run and production.group.status().next_run)
        yield staging, production


@pytest.mark.parametrize("options", [[], ["--check"]], ids=["table", "check"])
def test_resume_leaves_the_other_store_paused(deployments, options):
    staging, production = deployments
    staging.group.pause()
    production.group.pause()
    [resume] = staging.suggested(*options)
    assert politics(*resume).status == 0
    assert not staging.group.status().paused
    assert production.group.status().paused


def test_store_of_the_environment_is_not_repeated(deployments):
    _, production = deployments
    production.group.pause()
    assert production.suggested() == [["resume", "shop/bill"]]


def test_repair_runs_only_the_job_that_failed(deployments):
    staging, production = deployments
    politics("trigger", "shop/bill", "--store", staging.store)
    [repair] = staging.suggested()
    politics(*repair)
    assert (staging.runs, production.runs) == (2, 0)


def test_forget_retires_the_scheduler_that_has_stopped(deployments):
    staging, production = deployments
    staging.jobs.stop()
    [forget] = until(lambda: staging.suggested("--check"))
    assert politics(*forget, "--yes").status == 0
    assert staging.group.status().leases[0].retired
    assert not production.group.status().leases[0].retired


def paste(text):
    """Run each command in backticks, and return the results."""
    return [politics(*shlex.split(command)) for command in re.findall(r"`politics ([^`]+)`", text)]


def test_logged_resume_works_in_another_shell(deployments, caplog, monkeypatch):
    _, production = deployments
    with caplog.at_level(logging.INFO, "politics"):
        production.group.pause()
        [line] = until(lambda: [line for line in caplog.messages if "paused by an operator" in line])
    monkeypatch.delenv("POLITICS_STORE")
    paste(line)
    assert not production.group.status().paused


@pytest.mark.parametrize("name", ["-orders", "Bob's $orders"])
def test_commands_of_an_incomplete_feed_work_in_another_directory(tmp_path, monkeypatch, name):
    def process_all():
        with feed(name, ["letter"], attempts=1, store="sqlite:///leases.db") as batch:
            work = items(batch)
            for _ in work:
                with work:
                    raise ValueError("no address")

    monkeypatch.chdir(tmp_path)
    with pytest.raises(FeedIncomplete) as raised:
        process_all()
    monkeypatch.chdir("/")
    listed, retried = paste(str(raised.value))
    assert "no address" in listed.out
    assert retried.status == 0


def test_command_takes_its_password_only_from_a_variable_with_the_same_store(caplog, monkeypatch):
    with RedisServer() as server, caplog.at_level(logging.INFO, "politics"):
        server.client.config_set("requirepass", "k7Qw2zXp9v")
        staging = Deployment(f"redis://:k7Qw2zXp9v@{server.address}?prefix=staging")
        monkeypatch.setenv("POLITICS_STORE", staging.store)
        with staging.jobs:
            until(lambda: staging.group.status().next_run)
            staging.group.pause()
            [line] = until(lambda: [line for line in caplog.messages if "paused by an operator" in line])

            monkeypatch.setenv("POLITICS_STORE", staging.store.replace("staging", "production"))
            [in_status] = staging.suggested()
            for refused in (*paste(line), politics(*in_status)):
                assert "Write the real password" in refused.said
            assert staging.group.status().paused

            monkeypatch.setenv("POLITICS_STORE", staging.store)
            assert [result.status for result in paste(line)] == [0]
            assert not staging.group.status().paused
    assert "k7Qw2zXp9v" not in caplog.text + shlex.join(in_status)


def test_command_for_a_queue_takes_its_password_from_the_variable():
    url = f"postgresql://app:k7Qw2zXp9v@127.0.0.1:{free_port()}/shop"
    words = ["jobs", "list", *shlex.split(Database(url).where)]
    assert words[2:] == ["--database", url.replace("k7Qw2zXp9v", "***")]
    assert "Connection refused" in politics(*words, POLITICS_JOBS=url).said
    assert "Write the real password" in politics(*words, POLITICS_JOBS=f"{url}2").said


def test_forget_says_that_it_clears_a_group_whose_record_is_lost(tmp_path):
    store = f"sqlite:///{tmp_path}/leases.db"
    politics("lock", "stock", "--store", store, "--", "true")
    assert "dashboard" in politics("forget", "mailer", "--yes", "--store", store).said
