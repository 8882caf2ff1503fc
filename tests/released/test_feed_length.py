"""Earlier releases resume a feed whose record has the length of its source, and shows unassigned items."""

import json

import pytest

from politics import feed, items
from tests.released import run_released
from tests.support.samples import TTL, record_of
from tests.support.waiting import until

FINISH_THE_FEED = """
import sys
from politics import feed, items

with feed("numbers", lambda: list(range(1000)), store=sys.argv[1], lease_ttl=float(sys.argv[2])) as batch:
    print(sorted(items(batch)))
"""


@pytest.mark.parametrize("release", ["1.0.0", "1.2.0"])
def test_earlier_release_resumes_after_the_finished_items(tmp_path, release):
    store = f"sqlite:///{tmp_path}/leases.db"
    with feed("numbers", lambda: list(range(1000)), store=store, lease_ttl=TTL) as batch:
        work = items(batch)
        for number in work:
            work.done()
            if number == 3:
                until(lambda: "left" in json.dumps(record_of(store, "numbers").note), "the feeder to read ahead")
                break
    note = json.dumps(record_of(store, "numbers").note)
    assert '"of": 1000' in note
    assert '"left": 1' in note
    left = run_released(release, FINISH_THE_FEED, store, str(TTL), folder=tmp_path)
    assert json.loads(left) == list(range(4, 1000))
