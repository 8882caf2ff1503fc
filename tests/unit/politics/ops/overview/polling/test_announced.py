"""Rows of groups that are known only from their members' announcements."""

import pytest

from politics.health.status import LeaseStatus
from politics.ops.overview.polling.announced import from_announcements
from politics.ops.overview.row import Row
from politics.peers.peer import Peer


@pytest.mark.parametrize(("store", "is_unreachable"), [("memcached:1", False), ("", True)])
def test_members_without_a_leader_are_handing_over_unless_none_has_a_store(store, is_unreachable):
    members = tuple(Peer("billing", host, host, 7, store) for host in ("web1", "web2"))
    row = from_announcements(Row(LeaseStatus("billing", 0.0), 0.0, members=members))
    assert row.announced
    assert row.lease.leader is None
    assert bool(row.store_error) == is_unreachable
