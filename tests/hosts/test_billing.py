"""A resumable job bills every row through two rolling deployments, a kill, an outage, an error and a partition."""

import bisect
import json
import tempfile
from pathlib import Path

import pytest

from election import LeasePolicy
from politics import TokenWorker
from tests.hosts.billing import CUSTOMERS, Bill
from tests.hosts.network import inside
from tests.released import PREVIOUS, packages_of

LIMIT_SECONDS = 900
LATE_POLL_SECONDS = 0.5
"""How much a busy host may delay a standby's poll."""

pytestmark = [
    pytest.mark.nightly,
    pytest.mark.timeout(LIMIT_SECONDS + 10),
    pytest.mark.real_time(reason="it measures the age of a standby's last poll"),
]


@pytest.mark.parametrize(
    ("store", "has_old_host"), [("memcached", False), ("postgresql", False), ("memcached", True)], ids=str
)
def test_no_row_is_skipped_and_an_event_repeats_at_most_one(store, has_old_host):
    old_packages = str(packages_of(PREVIOUS)) if has_old_host else ""
    with tempfile.TemporaryDirectory(prefix="politics-billing-") as folder:
        Path(folder).chmod(0o755)  # PostgreSQL runs as another user
        rows, events = json.loads(inside("tests.hosts.billing", folder, store, old_packages, seconds=LIMIT_SECONDS))
    bills = [Bill(*row) for row in rows]
    assert {bill.customer for bill in bills} == set(range(1, CUSTOMERS + 1))
    assert any(bill.version == PREVIOUS for bill in bills) is has_old_host
    assert len({bill.fence for bill in bills}) >= len(events)

    position = None
    for index, bill in enumerate(bills):
        event, _ = events[max(0, bisect.bisect_right(events, index, key=lambda event: event[1]) - 1)]
        if position and bill.fence != position.fence:
            print(f"{event}: {bill.host} repeats {position.customer - bill.customer + 1} of {position.host}'s rows")
        if position and bill.customer < position.customer:
            assert (event, store) == ("outage", "memcached"), f"{event} went back from {position} to {bill}"
            first = next(old for old in reversed(bills[:index]) if old.customer == bill.customer + 1)
            assert position.at - first.at <= LeasePolicy(TokenWorker.lease_ttl).poll + LATE_POLL_SECONDS
        position = bill
