"""A resumable job continues from its stored progress, also after release 2.1 has rerun it as a plain job."""

import json

import pytest

from politics import Scheduler, resumable
from tests.released import run_released
from tests.support.samples import DATA, fill

OLD_SCHEDULER = """
import json, sys
from politics import Group, Scheduler
from politics.testing import Rehearsal

with Rehearsal() as test:
    test.clock.advance(80)
    register = test.store.link()
    for key, data in json.loads(sys.argv[1]).items():
        register.swap(key, bytes.fromhex(data), None)
    jobs = Scheduler("shop")
    for name in ("short", "long"):
        jobs.cron("1 0 * * *", name=name)(lambda term: term.lost.wait() and term.check())
    with jobs:
        test.clock.advance(30)
        assert all(lease.running for lease in Group("shop").status().leases)
    print(json.dumps({key: cell.data.hex() for key, cell in test.store.cells.items()}))
"""


@pytest.mark.parametrize("is_rolled_back", [False, True])
@pytest.mark.parametrize(("name", "width"), [("short", 1), ("long", 200)])
def test_rerun_continues_from_the_sample(fake_store, fake_clock, tmp_path, is_rolled_back, name, width):
    sample = (DATA / "2.2.0" / "progress.json").read_text()
    if is_rolled_back:
        sample = run_released("2.1.0", OLD_SCHEDULER, sample, folder=tmp_path)
    fake_clock.advance(120)
    fill(fake_store, json.loads(sample))
    done = []
    jobs = Scheduler("shop")
    jobs.cron("1 0 * * *", name=name)(resumable(lambda: range(6), key=lambda number: str(number) * width)(done.append))
    with jobs:
        fake_clock.advance(30)
    assert done == [3, 4, 5]
