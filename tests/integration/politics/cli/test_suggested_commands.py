"""A command that `politics status` suggests acts on the store that it has shown, whatever `$POLITICS_STORE` says."""

import re
import shlex

import pytest

from politics import Group, Scheduler
from tests.support.commands import politics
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
