"""Commands that name a scheduler or a sharded group, neither of which has a lease under its own name."""

import pytest

from politics import Scheduler, ShardWorker
from tests.support.commands import politics
from tests.support.waiting import until

pytestmark = pytest.mark.slow


@pytest.fixture
def store(tmp_path):
    return f"sqlite:///{tmp_path}/leases.db"


class Mailer(ShardWorker):
    group = "mailer"
    shards = 2

    def perform(self, shard, term):
        term.lost.wait()


def test_history_knows_a_sharded_group_whether_or_not_it_runs(store):
    with Mailer(store=store, announce=False) as worker:
        until(lambda: len(worker.owned) == 2, "both shards")
        running = politics("history", "mailer", "--store", store)
    assert running.status == 0
    assert "sharded" in running.out
    assert politics("history", "mailer", "--store", store) == running
    assert politics("history", "mailer", "--json", "--store", store) == (0, "[]\n", "")
    assert politics("history", "mialer", "--store", store).status == 1


def test_pause_says_once_how_to_resume(store):
    jobs = Scheduler("shop", store=store, announce=False)
    ran = set()
    for name in "abc":
        jobs.every(86400, at_start=True, name=name)(lambda term: ran.add(term.name))
    with jobs:
        until(lambda: len(ran) == 3, "all jobs")

    assert politics("pause", "shop/a", "--store", store).said.count("politics resume shop/a ") == 1
    said = politics("pause", "shop", "--store", store).said
    assert said.count("is paused") == 2
    assert said.count("politics resume shop ") == 1
    assert "politics resume" not in politics("pause", "shop", "--store", store).said
