"""A worker whose hook raises leaves its lease to a healthy standby, and still runs the job if there is none."""

import json

import pytest

from politics import ShardWorker, StaticQueueWorker, TokenWorker
from politics.testing import Rehearsal


def make(base, name, runs, *, broken, blocks=False, **options):
    def hook(*_):
        if broken:
            raise OSError("no database")

    def perform(*arguments):
        runs.append(name)
        if blocks:
            arguments[-1].lost.wait()

    attributes = {"perform": perform, "on_assigned" if base is ShardWorker else "on_elected": hook}
    return type("Job", (base,), attributes)(group="job", **options)


KINDS = [
    (TokenWorker, {}),
    (TokenWorker, {"sticky": True}),
    (TokenWorker, {"sticky": True, "blocks": True}),
    (TokenWorker, {"schedule": "* * * * *"}),
    (ShardWorker, {"shards": 1, "blocks": True}),
]


@pytest.mark.parametrize(("base", "options"), KINDS)
def test_standby_takes_over(fake_clock, base, options):
    runs = []
    broken = make(base, "broken", runs, broken=True, **options)
    healthy = make(base, "healthy", runs, broken=False, **options)
    broken.start()
    fake_clock.advance(0.1)
    healthy.start()
    fake_clock.advance(200)
    assert set(runs) == {"healthy"}


@pytest.mark.parametrize(("base", "options"), [*KINDS, (StaticQueueWorker, {"buckets": 1})])
def test_job_runs_if_the_hook_fails_everywhere(fake_clock, base, options):
    runs = []
    for name in "ab":
        make(base, name, runs, broken=True, **options).start()
    fake_clock.advance(170)
    assert len(runs) == 1 if options.get("blocks") else len(runs) in (2, 3)


@pytest.mark.parametrize("on_failover", ["rerun", "skip"])
def test_failure_is_recorded_and_a_later_standby_takes_over(on_failover):
    runs, options = [], {"sticky": True, "on_failover": on_failover}
    with Rehearsal() as rehearsal:
        broken = make(TokenWorker, "broken", runs, broken=True, **options)
        broken.start()
        rehearsal.clock.advance(170)
        note = json.loads(broken._register.read("job").data)["note"]
        assert (runs, note["failures"]) == (["broken"] * 3, 3)
        assert "OSError" in note["error"]
        make(TokenWorker, "healthy", runs, broken=False, **options).start()
        rehearsal.clock.advance(180)
    assert runs[-2:] == ["healthy"] * 2
