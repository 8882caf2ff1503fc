"""`term.last_success` continues from the records of every release, and is never too late after release 2.1."""

import json

import pytest

from election import look
from politics import Scheduler
from tests.released import run_released
from tests.support.samples import DATA, fill, load_sample

OLD_SCHEDULER = """
import json, sys
from politics import Group, Scheduler
from politics.testing import Rehearsal

cells, seconds = json.loads(sys.argv[1]), float(sys.argv[2])
with Rehearsal() as test:
    test.clock.advance(135)
    register = test.store.link()
    for key, data in cells.items():
        register.swap(key, bytes.fromhex(data), None)
    jobs = Scheduler("shop")
    for name in ("failed", "stopped"):
        jobs.cron(["* * * * *", "30 2 * * * *"], name=name, deadline=1)(lambda: None)
    with jobs:
        test.clock.advance(seconds)
        assert not Group("shop/stopped").status().problems
    print(json.dumps({key: cell.data.hex() for key, cell in test.store.cells.items()}))
"""
"""Continues the sample from 00:02:15. Its schedule has an extra tick at 00:02:30, so it rewrites the records."""


def first_last_successes(clock):
    """Run the sample's jobs, and return the `term.last_success` of each one's first run."""
    found = {}
    jobs = Scheduler("shop")
    for name in ("failed", "stopped"):
        jobs.cron("* * * * *", name=name)(lambda term: found.setdefault(term.name, term.last_success))
    with jobs:
        clock.advance(70)
    return [found[name] and f"{found[name]:%M:%S}" for name in ("shop/failed", "shop/stopped")]


def test_last_success_is_kept_after_a_failure_and_a_stop(fake_store, fake_clock):
    fake_clock.advance(135)
    load_sample(fake_store, "2.2.0", "last_success")
    assert first_last_successes(fake_clock) == ["01:00", "01:00"]


@pytest.mark.parametrize(("seconds", "expected"), [(10, None), (20, "02:30")], ids=["idle", "succeeds"])
def test_release_2_1_drops_it_or_adds_its_own_success(fake_store, fake_clock, tmp_path, seconds, expected):
    sample = (DATA / "2.2.0" / "last_success.json").read_text()
    cells = json.loads(run_released("2.1.0", OLD_SCHEDULER, sample, str(seconds), folder=tmp_path))
    fake_clock.advance(135 + seconds)
    register = fill(fake_store, cells)
    assert "ok" not in look(register, "shop/stopped").note
    assert first_last_successes(fake_clock) == [expected, expected]
