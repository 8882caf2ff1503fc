"""Release 1.0.0 resumes a feed whose record has the length of its source."""

import json

from politics import feed, items
from tests.released import run_released
from tests.support.samples import TTL, record_of

FINISH_THE_FEED = """
import sys
from politics import feed, items

with feed("numbers", lambda: list(range(10)), store=sys.argv[1], lease_ttl=float(sys.argv[2])) as batch:
    print(sorted(items(batch)))
"""


def test_release_1_0_0_resumes_after_the_finished_items(tmp_path):
    store = f"sqlite:///{tmp_path}/leases.db"
    with feed("numbers", lambda: list(range(10)), store=store, lease_ttl=TTL) as batch:
        work = items(batch)
        for number in work:
            work.done()
            if number == 3:
                break
    assert '"of": 10' in json.dumps(record_of(store, "numbers").note)
    left = run_released("e07a392d", FINISH_THE_FEED, store, str(TTL), folder=tmp_path)
    assert json.loads(left) == [4, 5, 6, 7, 8, 9]
